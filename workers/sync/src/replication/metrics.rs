//! The metrics of the rules. Every member reports the same values.

use std::fmt;
use std::sync::Weak;

use dockless_runtime::metric::collector::Collector;
use dockless_runtime::metric::encoding::{DescriptorEncoder, EncodeMetric as _};
use dockless_runtime::metric::{Counter, Family, Gauge};

use super::Replication;

type ByRule<M> = Family<[(&'static str, String); 1], M>;

#[derive(Debug)]
pub(super) struct RuleCollector(pub(super) Weak<Replication>);

impl Collector for RuleCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let Some(replication) = self.0.upgrade() else { return Ok(()) };
        let (statuses, now_ms) = (replication.statuses(), replication.runtime.clock.unix_ms());
        if statuses.is_empty() {
            return Ok(());
        }
        let ([pending, failed, lag], bytes) = (<[ByRule<Gauge>; 3]>::default(), ByRule::<Counter>::default());
        for status in statuses {
            let label = [("rule", status.name.clone())];
            for (family, value) in
                [(&pending, status.pending), (&failed, status.failed), (&lag, status.lag_seconds(now_ms))]
            {
                family.get_or_create(&label).set(i64::try_from(value).unwrap_or(i64::MAX));
            }
            bytes.get_or_create(&label).inc_by(status.bytes);
        }
        for (name, help, family) in [
            ("replication_pending", "Tags that a replication rule has yet to copy or delete", pending),
            ("replication_failed", "Tags and lists whose latest attempt failed", failed),
            ("replication_lag_seconds", "Time for which the target of a rule has lacked a change", lag),
        ] {
            family.encode(encoder.encode_descriptor(name, help, None, family.metric_type())?)?;
        }
        let help = "Bytes of blobs that a replication rule has transferred";
        bytes.encode(encoder.encode_descriptor("replication_bytes", help, None, bytes.metric_type())?)
    }
}
