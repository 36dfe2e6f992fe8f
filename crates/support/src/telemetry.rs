//! Writes logs to standard error, and sends traces to an OTLP collector if one is configured.

use crate::journal::{self, JournalWriter};
use crate::moved_modules::translate_filter;
use anyhow::{Context, Result};
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::WithExportConfig;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, reload};

/// The environment variable that selects which messages are logged.
pub const FILTER_VARIABLE: &str = "KYBERN_LOG";
/// The environment variable that selects the log's format.
pub const FORMAT_VARIABLE: &str = "KYBERN_LOG_FORMAT";

/// Logging and tracing settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TelemetryConfig {
    /// Enables debug logs.
    pub debug: bool,
    /// OTLP endpoint for traces.
    pub otlp_endpoint: Option<String>,
}

/// Keeps the trace exporter alive; spans still queued are sent when it is dropped.
#[derive(Debug)]
pub struct Guard {
    traces: Option<SdkTracerProvider>,
    /// Handle for changing the log level.
    pub log_level: LogLevel,
}

/// Changes the log level.
#[derive(Debug, Clone)]
pub struct LogLevel(reload::Handle<EnvFilter, Registry>);

impl LogLevel {
    /// Returns a handle that belongs to no logger, for tests.
    pub fn detached() -> Self {
        Self(reload::Layer::new(EnvFilter::default()).1)
    }

    /// Turns debug logs on or off, unless `KYBERN_LOG` sets the filter.
    pub fn set_debug(&self, is_debug: bool) {
        // This should not fail: the filter was valid at startup, and the logger lives as long as the process.
        let result = parse_filter(is_debug).map(|filter| self.0.reload(filter));
        if !matches!(result, Ok(Ok(()))) {
            tracing::warn!("cannot change the log level");
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(provider) = self.traces.take() {
            let _ = provider.shutdown();
        }
    }
}

/// Returns the log filter from `KYBERN_LOG`, or the default filter.
fn parse_filter(is_debug: bool) -> Result<EnvFilter> {
    // At the info level, openraft logs every step, and hickory_server every DNS query.
    let default = if is_debug { "debug,openraft=info" } else { "info,openraft=warn,hickory_server=warn" };
    let text = std::env::var(FILTER_VARIABLE).unwrap_or_else(|_| default.into());
    EnvFilter::try_new(translate_filter(&text)).with_context(|| format!("KYBERN_LOG={text}"))
}

/// Starts logging. `KYBERN_LOG` is the filter (default `info,openraft=warn,hickory_server=warn`). The format is JSON if
/// `KYBERN_LOG_FORMAT` is `json`. Must be called inside a Tokio runtime if an OTLP endpoint is configured.
///
/// # Errors
/// Fails if the filter or the endpoint is invalid.
pub fn start(service: &'static str, config: &TelemetryConfig) -> Result<Guard> {
    let (filter, handle) = reload::Layer::new(parse_filter(config.debug)?);
    let log_level = LogLevel(handle);
    let is_json = std::env::var(FORMAT_VARIABLE).is_ok_and(|f| f == "json");
    let is_journal = journal::is_connected();
    let writer = if is_journal {
        BoxMakeWriter::new(JournalWriter(tracing::Level::INFO))
    } else {
        BoxMakeWriter::new(|| crate::output::LogWriter)
    };
    let format = tracing_subscriber::fmt::layer().with_writer(writer);
    let log_layer = match (is_json, is_journal) {
        (true, _) => format.json().boxed(),
        // The journal records the time itself.
        (false, true) => format.with_ansi(false).without_time().boxed(),
        (false, false) => format.with_ansi(false).boxed(),
    };
    let registry = tracing_subscriber::registry().with(log_layer.with_filter(filter));
    let Some(endpoint) = &config.otlp_endpoint else {
        registry.init();
        return Ok(Guard { traces: None, log_level });
    };
    let exporter = opentelemetry_otlp::SpanExporter::builder()
        .with_tonic()
        .with_endpoint(endpoint)
        .build()
        .with_context(|| format!("--otlp-endpoint {endpoint}"))?;
    let provider = SdkTracerProvider::builder()
        .with_batch_exporter(exporter)
        .with_resource(opentelemetry_sdk::Resource::builder().with_service_name(service).build())
        .build();
    let trace_layer = tracing_opentelemetry::layer().with_tracer(provider.tracer(service));
    registry.with(trace_layer.with_filter(EnvFilter::new("info"))).init();
    Ok(Guard { traces: Some(provider), log_level })
}
