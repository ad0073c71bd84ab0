//! Carries `queue.fail_fast` for the types whose `queue` field cannot gain it.
//!
//! [`Queue`] and [`QueuePatch`] are frozen, and so is the type of every field that holds one. In
//! Rust, `fail_fast` is therefore a field beside `queue`. On the wire it is inside.

use ratequeue_limiter::caps::{CLAIM_MS_MAX, DURATION_MS_MAX, MAX_WAITING_MAX};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::number::patched;
use crate::resource::{Queue, QueuePatch, present};

/// Declares a struct with the fields `queue` and `fail_fast`, which is serialized through a private
/// twin. The twin has `$wire` in place of `$frozen`, and the `$other` fields unchanged.
macro_rules! with_fail_fast {
    (
        $(#[$meta:meta])* $name:ident $fields:tt
        $frozen:ident => $wire:ident, unchanged: $($other:ident),*
    ) => {
        #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
        $(#[$meta])*
        #[serde(from = "twin::Twin", into = "twin::Twin")]
        #[non_exhaustive]
        pub struct $name $fields

        mod twin {
            use super::*;

            type $frozen = $wire;

            #[derive(Default, Serialize, Deserialize, ToSchema)]
            $(#[$meta])*
            #[allow(dead_code, reason = "the twin has fail_fast in its queue")]
            pub(super) struct Twin $fields

            impl From<$name> for Twin {
                fn from($name { queue, fail_fast, $($other),* }: $name) -> Self {
                    Self { queue: $wire::join(queue, fail_fast), fail_fast, $($other),* }
                }
            }

            impl From<Twin> for $name {
                fn from(Twin { queue, $($other,)* .. }: Twin) -> Self {
                    let (queue, fail_fast) = $wire::split(queue);
                    Self { queue, fail_fast, $($other),* }
                }
            }
        }
    };
}
pub(crate) use with_fail_fast;

/// Queue settings.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[schema(as = Queue)]
pub(crate) struct QueueDetail {
    // A flattened struct sees only its own fields, so unknown ones are ignored.
    #[serde(flatten)]
    #[schema(inline)]
    base: Queue,
    /// True if a request that cannot be granted within its wait is rejected on arrival. Absent
    /// when false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    fail_fast: bool,
}

impl QueueDetail {
    pub fn join(base: Queue, fail_fast: bool) -> Self {
        Self { base, fail_fast }
    }

    pub fn split(self) -> (Queue, bool) {
        (self.base, self.fail_fast)
    }
}

/// A field of a merge patch: absent, `null` or a value.
type Patched<T> = Option<Option<T>>;

/// A merge patch of the queue settings.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[schema(as = QueuePatch)]
pub(crate) struct QueueUpdate {
    /// As in the queue settings.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 0, { MAX_WAITING_MAX as u64 }>"
    )]
    #[schema(value_type = Option<u64>, minimum = 0, maximum = 1000000)]
    max_waiting: Option<Option<u64>>,
    /// As in the queue settings.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 0, DURATION_MS_MAX>"
    )]
    #[schema(value_type = Option<u64>, minimum = 0, maximum = 2678400000u64)]
    max_wait_ms: Option<Option<u64>>,
    /// As in the queue settings.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 0, CLAIM_MS_MAX>"
    )]
    #[schema(value_type = Option<u64>, minimum = 0, maximum = 60000)]
    claim_ms: Option<Option<u64>>,
    /// As in the queue settings.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schema(value_type = Option<bool>)]
    fail_fast: Option<Option<bool>>,
}

impl QueueUpdate {
    pub fn join(queue: Patched<QueuePatch>, fail_fast: Patched<bool>) -> Patched<Self> {
        let null = Some(None);
        let QueuePatch { max_waiting, max_wait_ms, claim_ms } = match (queue, fail_fast) {
            (None, None) => return None,
            (Some(None), None | Some(None)) => return Some(None),
            (Some(None), _) => QueuePatch { max_waiting: null, max_wait_ms: null, claim_ms: null },
            (queue, _) => queue.flatten().unwrap_or_default(),
        };
        Some(Some(Self { max_waiting, max_wait_ms, claim_ms, fail_fast }))
    }

    pub fn split(queue: Patched<Self>) -> (Patched<QueuePatch>, Patched<bool>) {
        match queue {
            None => (None, None),
            Some(None) => (Some(None), None),
            Some(Some(Self { max_waiting, max_wait_ms, claim_ms, fail_fast })) => {
                (Some(Some(QueuePatch { max_waiting, max_wait_ms, claim_ms })), fail_fast)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use crate::{ResourceUpdate, TemplateDetail};

    #[test]
    fn fail_fast_is_inside_the_queue_of_a_response() {
        let mut template = TemplateDetail::default();
        assert!(!json!(template).to_string().contains("fail_fast"));
        template.fail_fast = true;
        let body = json!(template);
        assert_eq!((&body["queue"]["fail_fast"], body.get("fail_fast")), (&json!(true), None));
        assert_eq!(from_value::<TemplateDetail>(body).unwrap(), template);
    }

    #[test]
    fn fail_fast_is_inside_the_queue_of_a_patch() {
        for queue in [json!(null), json!({"fail_fast": null}), json!({"fail_fast": true})] {
            let body = json!({"queue": queue});
            assert_eq!(json!(from_value::<ResourceUpdate>(body.clone()).unwrap()), body);
        }
        assert!(from_value::<ResourceUpdate>(json!({"fail_fast": true})).is_err());

        let mut update = ResourceUpdate { fail_fast: Some(Some(true)), ..Default::default() };
        assert_eq!(json!(update), json!({"queue": {"fail_fast": true}}));
        update.queue = Some(None);
        assert_eq!(
            json!(update)["queue"],
            json!({"max_waiting": null, "max_wait_ms": null, "claim_ms": null, "fail_fast": true})
        );
    }
}
