//! Logging to standard error, as text or JSON, with a level that can change while the node runs. Traces go elsewhere.

use std::io::IsTerminal as _;

use dockless_api::visible::{Escaping, Form};
use dockless_config::settings::{Log, LogFormat, LogLevel};
use dockless_runtime::TRACES;
use dockless_telemetry::Tracer;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer, Registry, fmt, reload};

/// The target of the messages about requests.
const ACCESS: &str = "access";

/// The raft library. It warns of each message to an unreachable node; `dockless_cluster` reports
/// what matters.
const RAFT: &str = "openraft";

/// The S3 library. It logs each refused request as an error; the access log has them.
const OBJECTS: &str = "s3s";

/// The prefix of the targets of this project's crates.
const OWN: &str = "dockless";

/// Changes which messages are logged.
#[derive(Clone)]
pub struct LogHandle(reload::Handle<Targets, Registry>);

impl LogHandle {
    /// Applies the level and the access log of `settings`; the format cannot change.
    pub(crate) fn set(&self, settings: &Log) {
        // This can only fail if logging has ended, and then there is nothing to change.
        let _ = self.0.reload(filter(settings));
    }
}

/// Starts logging, and sending traces if there is a tracer. A second call in the same process, as in tests, has no
/// effect.
pub fn start(settings: &Log, tracer: Option<&Tracer>) -> LogHandle {
    let (filter, handle) = reload::Layer::new(filter(settings));
    let registry = tracing_subscriber::registry();
    let _ = match tracer {
        // The filter is that of the whole process, so that nothing else costs anything.
        None => registry.with(filter).with(lines(settings.format)).try_init(),
        Some(tracer) => {
            registry.with(lines(settings.format).with_filter(filter)).with(tracer.layer()).try_init()
        }
    };
    LogHandle(handle)
}

/// Writes messages to standard error.
fn lines<S>(format: LogFormat) -> Box<dyn Layer<S> + Send + Sync>
where
    S: tracing::Subscriber + for<'a> LookupSpan<'a>,
{
    let form = match format {
        LogFormat::Json => Form::Json,
        LogFormat::Text => Form::Message,
    };
    let lines = fmt::layer().with_writer(move || Escaping::new(std::io::stderr(), form)).with_ansi(false);
    match format {
        LogFormat::Json => lines.json().flatten_event(true).with_span_list(false).boxed(),
        LogFormat::Text => lines.boxed(),
    }
}

/// The messages to log.
fn filter(settings: &Log) -> Targets {
    let level = match settings.level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    };
    // Messages of libraries are only logged at the level `trace`, except for warnings and errors.
    let foreign = if level == LevelFilter::TRACE { level } else { level.min(LevelFilter::WARN) };
    let noisy = if level == LevelFilter::TRACE { level } else { LevelFilter::OFF };
    let targets = Targets::new().with_default(foreign).with_target(RAFT, noisy).with_target(OBJECTS, noisy);
    // It logs an error for each query on a machine without IPv6 multicast.
    let targets = targets.with_target("libp2p_mdns", noisy);
    // It warns while a node has no peers, which is normal for the first member and for a guest.
    let targets = targets.with_target("libp2p_kad", noisy);
    let targets =
        targets.with_target(OWN, level).with_target(ACCESS, level).with_target(TRACES, LevelFilter::OFF);
    let logs_requests = settings.access.unwrap_or_else(|| !std::io::stderr().is_terminal());
    if logs_requests { targets } else { targets.with_target(ACCESS, LevelFilter::OFF) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::Level;

    #[test]
    fn request_lines_can_be_left_out() {
        let mut settings = Log { access: Some(true), ..Log::default() };
        assert!(filter(&settings).would_enable(ACCESS, &Level::INFO));
        assert!(!filter(&settings).would_enable("libp2p_swarm", &Level::INFO));
        settings.access = Some(false);
        assert!(!filter(&settings).would_enable(ACCESS, &Level::ERROR));
        assert!(filter(&settings).would_enable("dockless_api", &Level::INFO));
        settings.level = LogLevel::Warn;
        assert!(!filter(&settings).would_enable("dockless_api", &Level::INFO));
    }
}
