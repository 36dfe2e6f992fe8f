//! The query parameters that each type of operation accepts.

/// A query parameter's name, type and description.
pub(super) type Parameter = (&'static str, &'static str, &'static str);

pub(super) const PRETTY: Parameter = ("pretty", "string", "Indents the response.");
const DRY_RUN: Parameter =
    ("dryRun", "string", "All: the request is processed, but nothing is stored. No other value is allowed.");
const FIELD_MANAGER: Parameter =
    ("fieldManager", "string", "The name of the manager that makes the change; required for apply.");
const FIELD_VALIDATION: Parameter =
    ("fieldValidation", "string", "Ignore, Warn or Strict: the handling of unknown and duplicate fields.");
const FORCE: Parameter = ("force", "boolean", "Apply takes over fields that other managers own.");

const GRACE_PERIOD: Parameter =
    ("gracePeriodSeconds", "integer", "Seconds before the object is deleted; 0 deletes it immediately.");
const ORPHAN: Parameter = ("orphanDependents", "boolean", "Deprecated; use propagationPolicy.");
const PROPAGATION: Parameter =
    ("propagationPolicy", "string", "Orphan, Background or Foreground: the handling of dependents.");

const LABEL_SELECTOR: Parameter = ("labelSelector", "string", "Restricts the list to objects with matching labels.");
const FIELD_SELECTOR: Parameter = ("fieldSelector", "string", "Restricts the list to objects with matching fields.");
const LIMIT: Parameter =
    ("limit", "integer", "The maximum number of objects; the response has a token for the next page.");
const CONTINUE: Parameter = ("continue", "string", "The token of the next page, from the previous response.");
const RESOURCE_VERSION: Parameter =
    ("resourceVersion", "string", "The resource version of the response; resourceVersionMatch sets the comparison.");
const RESOURCE_VERSION_MATCH: Parameter =
    ("resourceVersionMatch", "string", "The meaning of resourceVersion: Exact or NotOlderThan.");
const TIMEOUT: Parameter = ("timeoutSeconds", "integer", "The timeout of the request in seconds.");
const SEND_INITIAL_EVENTS: Parameter = ("sendInitialEvents", "boolean", "The watch starts with the existing objects.");
const WATCH: Parameter = ("watch", "boolean", "Returns a stream of changes.");
const BOOKMARKS: Parameter = ("allowWatchBookmarks", "boolean", "The watch may send bookmarks.");

const COMMAND: Parameter = ("command", "string", "The command and its arguments, each in its own parameter.");
const CONTAINER: Parameter = ("container", "string", "The container; required when the pod has several.");
const STDIN: Parameter = ("stdin", "boolean", "The client sends input.");
const STDOUT: Parameter = ("stdout", "boolean", "The client reads the output.");
const STDERR: Parameter = ("stderr", "boolean", "The client reads the error output.");
const TTY: Parameter = ("tty", "boolean", "The process has a terminal.");

pub(super) const WRITE: &[Parameter] = &[DRY_RUN, FIELD_MANAGER, FIELD_VALIDATION];
pub(super) const PATCH: &[Parameter] = &[DRY_RUN, FIELD_MANAGER, FIELD_VALIDATION, FORCE];
pub(super) const DELETE: &[Parameter] = &[DRY_RUN, GRACE_PERIOD, ORPHAN, PROPAGATION];
pub(super) const LIST: &[Parameter] = &[
    LABEL_SELECTOR,
    FIELD_SELECTOR,
    LIMIT,
    CONTINUE,
    RESOURCE_VERSION,
    RESOURCE_VERSION_MATCH,
    TIMEOUT,
    SEND_INITIAL_EVENTS,
    WATCH,
    BOOKMARKS,
];
pub(super) const DELETE_COLLECTION: &[Parameter] = &[
    DRY_RUN,
    GRACE_PERIOD,
    ORPHAN,
    PROPAGATION,
    LABEL_SELECTOR,
    FIELD_SELECTOR,
    LIMIT,
    CONTINUE,
    RESOURCE_VERSION,
    RESOURCE_VERSION_MATCH,
    TIMEOUT,
    SEND_INITIAL_EVENTS,
];

/// Returns the query parameters for `log` or for a connect subresource, such as `exec`.
pub(super) fn subresource_parameters(name: &str) -> &'static [Parameter] {
    match name {
        "exec" => &[COMMAND, CONTAINER, STDIN, STDOUT, STDERR, TTY],
        "attach" => &[CONTAINER, STDIN, STDOUT, STDERR, TTY],
        "portforward" => &[("ports", "integer", "The ports; required over WebSocket.")],
        "proxy" => &[("path", "string", "The path of the proxied request.")],
        "log" => &[
            CONTAINER,
            ("follow", "boolean", "Follows the log stream."),
            ("insecureSkipTLSVerifyBackend", "boolean", "Skips the verification of the node's certificate."),
            ("limitBytes", "integer", "The maximum number of bytes."),
            ("previous", "boolean", "Returns the log of the previous container, before its last restart."),
            ("sinceSeconds", "integer", "Returns only lines that are no older than this number of seconds."),
            ("stream", "string", "All, Stdout or Stderr."),
            ("tailLines", "integer", "Returns only this number of lines from the end."),
            ("timestamps", "boolean", "Prefixes each line with its timestamp."),
        ],
        _ => &[],
    }
}
