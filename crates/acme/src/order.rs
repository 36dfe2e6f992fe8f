//! Takes one order from its creation to the Secret. It can be interrupted at any point, and continued from the record.

use crate::ca_client::{CaClient, LastResponse};
use crate::controller::Config;
use crate::objects::{get_secret, set_key, write_secret};
use crate::problems::printable;
use crate::record::{Attempt, Record};
use crate::requests::Request;
use crate::secret::{self, Certificate, ManagedSecret};
use crate::settings::Settings;
use anyhow::{Context, Result, anyhow, ensure};
use instant_acme::{
    Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Error, Identifier, NewAccount, NewOrder, Order,
    OrderStatus,
};
use kybern_api::ingress::acme::{CHALLENGES_CONFIG_MAP, Challenge};
use kybern_api::meta::time::format_epoch_seconds;
use kybern_reconcile::events::EventRecorder;
use kybern_reconcile::plan::EventRecord;
use kybern_supervise::catch_panic;
use parking_lot::Mutex;
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Time after which an order makes room for others. It is continued later.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(300);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(250);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(5);
const MAX_TOKEN_LENGTH: usize = 256;

/// An error that invalidates the order.
#[derive(Debug)]
struct OrderFailed(String);

impl fmt::Display for OrderFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for OrderFailed {}

/// One attempt to get a certificate. While it runs, nothing else writes the namespace's record.
pub(crate) struct OrderTask {
    pub(crate) config: Arc<Config>,
    pub(crate) events: EventRecorder,
    pub(crate) settings: Settings,
    pub(crate) request: Request,
    pub(crate) record: Record,
    pub(crate) last_response: Arc<Mutex<LastResponse>>,
}

impl OrderTask {
    /// Makes the attempt, and records its outcome. Fails only if the API server does.
    pub(crate) async fn run(mut self) -> Result<()> {
        let now = self.config.now();
        // The plan is made from a cache, which may not have the result of the previous order yet.
        if let Some(secret) = get_secret(&self.config.writer, &self.request.secret).await?
            && ManagedSecret::from_object(&secret)
                .is_none_or(|own| own.due_at(&self.request, &self.settings.directory) > now)
        {
            return Ok(());
        }
        self.record.starts.push(now);
        self.attempt().retry_at = now;
        self.save().await?;
        // instant-acme panics on some malformed responses.
        let outcome = tokio::time::timeout(ATTEMPT_TIMEOUT, catch_panic("acme-order", Box::pin(self.obtain()))).await;
        match outcome {
            Ok(Some(Ok(()))) => _ = self.record.attempts.remove(&self.request.id()),
            Ok(Some(Err(error))) => self.back_off(&error),
            Ok(None) => self.back_off(&anyhow!("the CA's response cannot be processed")),
            Err(_) => self.back_off(&anyhow!("the CA has not completed the order yet")),
        }
        self.save().await
    }

    fn attempt(&mut self) -> &mut Attempt {
        self.record.attempts.entry(self.request.id()).or_default()
    }

    async fn save(&mut self) -> Result<()> {
        self.record.save(&self.config.writer, &self.request.secret.namespace).await
    }

    fn back_off(&mut self, error: &anyhow::Error) {
        let (last, now) = (*self.last_response.lock(), self.config.now());
        let (message, is_refusal) = match error.downcast_ref::<Error>() {
            Some(Error::Api(problem)) => {
                let name = problem.r#type.as_deref().and_then(|urn| urn.rsplit(':').next());
                if name == Some("accountDoesNotExist") {
                    self.record.account = None;
                }
                (describe(problem), last.is_refusal() && name != Some("badNonce"))
            }
            _ => (format!("{error:#}"), last.is_refusal() || error.is::<OrderFailed>()),
        };
        let (message, secret) = (printable(&message), &self.request.secret);
        tracing::warn!(namespace = %secret.namespace, secret = %secret.name, "cannot get a certificate: {message}");
        self.attempt().fail(message, is_refusal, last.retry_after, now);
    }

    async fn obtain(&mut self) -> Result<()> {
        let account = self.account().await?;
        let mut order = match self.attempt().order.clone() {
            Some(url) => account.order(url).await?,
            None => self.place_order(&account).await?,
        };
        if order.state().status == OrderStatus::Pending {
            self.publish_challenges(&mut order).await?;
            start_validation(&mut order).await?;
            self.wait_while(&mut order, OrderStatus::Pending).await?;
        }
        if order.state().status == OrderStatus::Ready {
            self.finalize(&mut order).await?;
        }
        self.wait_while(&mut order, OrderStatus::Processing).await?;
        if order.state().status != OrderStatus::Valid {
            return Err(explain_failure(&mut order).await?.into());
        }
        let chain = order.certificate().await?.unwrap_or_default();
        self.store(&chain).await
    }

    /// Returns the namespace's account, which is registered on first use.
    async fn account(&mut self) -> Result<Account> {
        let client = CaClient::new(&self.settings, self.config.clock.clone(), self.last_response.clone())?;
        let (builder, address) =
            (Account::builder_with_http(Box::new(client)), format!("mailto:{}", self.settings.email));
        let contact = [address.as_str()];
        let account = if let Some(credentials) = &self.record.account {
            let credentials = kybern_json::from_str(credentials).ok().context("the stored account is malformed")?;
            let account = builder.from_credentials(credentials).await?;
            if self.record.email == self.settings.email {
                return Ok(account);
            }
            account.update_contacts(&contact).await?;
            account
        } else {
            let new = NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
            let (account, credentials) = builder.create(&new, self.settings.directory.clone(), None).await?;
            self.record.account = Some(kybern_json::to_string(&credentials)?);
            account
        };
        self.record.email.clone_from(&self.settings.email);
        self.save().await?;
        Ok(account)
    }

    async fn place_order(&mut self, account: &Account) -> Result<Order> {
        let identifiers = Vec::from_iter(self.request.hosts().into_iter().map(Identifier::Dns));
        let order = account.new_order(&NewOrder::new(&identifiers)).await?;
        self.attempt().order = Some(order.url().into());
        self.save().await?;
        self.record_event(
            "CertificateOrdered",
            format!("ordered a certificate for {}", self.request.hosts().join(", ")),
        );
        Ok(order)
    }

    /// Gives the proxies the responses. The controller removes them once the attempt has ended.
    async fn publish_challenges(&self, order: &mut Order) -> Result<()> {
        let (mut authorizations, mut lines) = (order.authorizations(), Vec::new());
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let challenge = authorization.challenge(ChallengeType::Http01).filter(|own| is_token(&own.token));
            let challenge = challenge.ok_or_else(|| OrderFailed("the CA offers no valid HTTP-01 challenge".into()))?;
            let name = challenge.identifier().to_string();
            for (host, gateway) in self.request.sites.iter().filter(|(host, _)| host.as_str() == name) {
                let key_authorization = challenge.key_authorization().as_str().into();
                lines.push(Challenge { host: host.clone(), key_authorization, gateway: gateway.clone() }.to_string());
            }
        }
        let (namespace, text) = (&self.request.secret.namespace, lines.join("\n"));
        let result = set_key(&self.config.writer, CHALLENGES_CONFIG_MAP, namespace, Some(&text)).await;
        result.context("cannot publish the challenges")?;
        tokio::time::sleep(self.config.delays.propagation).await;
        Ok(())
    }

    async fn wait_while(&self, order: &mut Order, status: OrderStatus) -> Result<()> {
        let mut interval = MIN_POLL_INTERVAL;
        while order.state().status == status {
            let requested = Duration::from_secs(self.last_response.lock().retry_after.unsigned_abs());
            tokio::time::sleep(interval.max(requested)).await;
            interval = (interval * 2).min(MAX_POLL_INTERVAL);
            order.refresh().await?;
        }
        Ok(())
    }

    /// Asks for the certificate. It is counted and its key is stored first, so that an interruption loses neither.
    async fn finalize(&mut self, order: &mut Order) -> Result<()> {
        let earlier = self.record.clone();
        let key = match self.attempt().key.clone() {
            Some(pem) => KeyPair::from_pem(&pem)?,
            None => {
                let key = KeyPair::generate()?;
                self.attempt().key = Some(key.serialize_pem());
                self.record.count_certificate(&self.request.id(), self.config.now());
                self.save().await?;
                key
            }
        };
        let mut parameters = CertificateParams::new(self.request.hosts())?;
        parameters.distinguished_name = DistinguishedName::new();
        let signing_request = parameters.serialize_request(&key)?;
        let result = order.finalize_csr(signing_request.der()).await;
        if self.last_response.lock().is_refusal() {
            self.record.restore_counts(earlier);
            self.attempt().key = None;
        }
        Ok(result?)
    }

    async fn store(&mut self, chain: &str) -> Result<()> {
        let (key, name) = (self.attempt().key.clone().unwrap_or_default(), self.request.secret.clone());
        let certificate = Certificate::parse(chain.as_bytes(), key.as_bytes()).filter(|own| own.covers(&self.request));
        let certificate =
            certificate.ok_or_else(|| OrderFailed("the CA's certificate does not match the order".into()))?;
        self.record.allow_renewal(&self.request.id(), certificate.renew_at, certificate.not_after);
        self.save().await?;
        let old = get_secret(&self.config.writer, &name).await?;
        if let Some(old) = &old {
            let managed = ManagedSecret::from_object(old).context("somebody else has written the Secret")?;
            // An earlier attempt was interrupted after it had written the Secret.
            if managed.checksum == secret::checksum(chain.as_bytes()) {
                return Ok(());
            }
        }
        let object = secret::object(&name, &self.settings.directory, chain, &key);
        write_secret(&self.config.writer, object, old.map(|old| old.revision))
            .await
            .context("cannot write the Secret")?;
        let expiry = format_epoch_seconds(certificate.not_after);
        self.record_event(
            "CertificateIssued",
            format!("the Secret {} has a new certificate, valid until {expiry}", name.name),
        );
        let is_fresh = certificate.renew_at > self.config.now();
        ensure!(
            is_fresh,
            OrderFailed("the new certificate is already due for renewal, so a clock may be wrong".into())
        );
        Ok(())
    }

    fn record_event(&self, reason: &str, message: String) {
        for object in &self.request.objects {
            let (involved_object, message) = (object.clone(), printable(&message));
            self.events.record(EventRecord { involved_object, warning: false, reason: reason.into(), message });
        }
    }
}

fn is_token(text: &str) -> bool {
    (1..=MAX_TOKEN_LENGTH).contains(&text.len()) && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
}

async fn start_validation(order: &mut Order) -> Result<()> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        // The CA may have completed a previous leader's validation in the meantime.
        if authorization.refresh().await?.status != AuthorizationStatus::Pending {
            continue;
        }
        let challenge = authorization.challenge(ChallengeType::Http01);
        if let Some(mut challenge) = challenge.filter(|own| own.status == ChallengeStatus::Pending) {
            challenge.set_ready().await?;
        }
    }
    Ok(())
}

/// Returns the reason why an order is invalid.
async fn explain_failure(order: &mut Order) -> Result<OrderFailed> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        let state = authorization.refresh().await?;
        if let Some(problem) = state.challenges.iter().find_map(|challenge| challenge.error.as_ref()) {
            return Ok(OrderFailed(format!(
                "{} must lead to the cluster on port 80, but {}",
                state.identifier(),
                describe(problem)
            )));
        }
    }
    Ok(OrderFailed(order.state().error.as_ref().map_or_else(|| "the CA has given up the order".into(), describe)))
}

fn describe(problem: &instant_acme::Problem) -> String {
    format!("the CA reports: {}", problem.detail.as_deref().or(problem.r#type.as_deref()).unwrap_or("an error"))
}
