//! The stored form of state records, in checkpoints and snapshots.

use ratequeue_codec::{self as codec, CodecError, schema};
use ratequeue_limiter::{Loader, Record, RecordKey, State};
use ratequeue_storage::{RecordSink, SlotError, keys};

/// Returns the kind and id under which a record is stored.
pub(crate) fn stored_key(key: RecordKey) -> (u8, u64) {
    match key {
        RecordKey::Meta => (keys::KIND_META, 0),
        RecordKey::Resource(id) => (keys::KIND_RESOURCE, id),
        RecordKey::Lease(id) => (keys::KIND_LEASE, id),
        RecordKey::RememberedRequest(id) => (keys::KIND_REMEMBERED, id),
        RecordKey::Catalog => (keys::KIND_CATALOG, 0),
        RecordKey::Claim(id) => (keys::KIND_CLAIM, id),
        RecordKey::Features => (keys::KIND_FEATURES, 0),
        RecordKey::ApiKey(id) => (keys::KIND_API_KEY, id),
        RecordKey::Lane(id) => (keys::KIND_LANE, id),
        RecordKey::TemplateChange(id) => (keys::KIND_TEMPLATE_CHANGE, id),
        RecordKey::Calendars => (keys::KIND_CALENDARS, 0),
        RecordKey::Block(id) => (keys::KIND_BLOCK, id),
        RecordKey::Usage(id) => (keys::KIND_USAGE, id),
    }
}

/// Encodes a record's value.
pub(crate) fn encode(record: &Record) -> Result<Vec<u8>, CodecError> {
    match record {
        Record::Meta(meta) => codec::encode(schema::META, meta),
        Record::Resource(resource) => codec::encode(schema::RESOURCE, resource),
        Record::Lease(lease) => codec::encode(schema::LEASE, lease),
        Record::RememberedRequest(remembered) => codec::encode(schema::REMEMBERED, remembered),
        Record::Catalog(catalog) => codec::encode(schema::CATALOG, catalog),
        Record::Claim(claim) => codec::encode(schema::CLAIM, claim),
        Record::Features(features) => codec::encode(schema::FEATURES, features),
        Record::ApiKey(key) => codec::encode(schema::API_KEY, key),
        Record::Lane(lane) => codec::encode(schema::LANE, lane),
        Record::TemplateChange(change) => codec::encode(schema::TEMPLATE_CHANGE, change),
        Record::Calendars(calendars) => codec::encode(schema::CALENDARS, calendars),
        Record::Block(block) => codec::encode(schema::BLOCK, block),
        Record::Usage(row) => codec::encode(schema::USAGE, row),
    }
}

fn decode(kind: u8, id: u64, value: &[u8]) -> Result<(RecordKey, Record), SlotError> {
    let decoded = match kind {
        keys::KIND_META => {
            codec::decode(schema::META, value).map(|meta| (RecordKey::Meta, Record::Meta(meta)))
        }
        keys::KIND_RESOURCE => codec::decode(schema::RESOURCE, value)
            .map(|resource| (RecordKey::Resource(id), Record::Resource(resource))),
        keys::KIND_LEASE => codec::decode(schema::LEASE, value)
            .map(|lease| (RecordKey::Lease(id), Record::Lease(lease))),
        keys::KIND_REMEMBERED => codec::decode(schema::REMEMBERED, value).map(|remembered| {
            (RecordKey::RememberedRequest(id), Record::RememberedRequest(remembered))
        }),
        keys::KIND_CATALOG => codec::decode(schema::CATALOG, value)
            .map(|catalog| (RecordKey::Catalog, Record::Catalog(catalog))),
        keys::KIND_CLAIM => codec::decode(schema::CLAIM, value)
            .map(|claim| (RecordKey::Claim(id), Record::Claim(claim))),
        keys::KIND_FEATURES => codec::decode(schema::FEATURES, value)
            .map(|features| (RecordKey::Features, Record::Features(features))),
        keys::KIND_API_KEY => codec::decode(schema::API_KEY, value)
            .map(|key| (RecordKey::ApiKey(id), Record::ApiKey(key))),
        keys::KIND_LANE => {
            codec::decode(schema::LANE, value).map(|lane| (RecordKey::Lane(id), Record::Lane(lane)))
        }
        keys::KIND_TEMPLATE_CHANGE => codec::decode(schema::TEMPLATE_CHANGE, value)
            .map(|change| (RecordKey::TemplateChange(id), Record::TemplateChange(change))),
        keys::KIND_CALENDARS => codec::decode(schema::CALENDARS, value)
            .map(|calendars| (RecordKey::Calendars, Record::Calendars(calendars))),
        keys::KIND_BLOCK => codec::decode(schema::BLOCK, value)
            .map(|block| (RecordKey::Block(id), Record::Block(block))),
        keys::KIND_USAGE => codec::decode(schema::USAGE, value)
            .map(|row| (RecordKey::Usage(id), Record::Usage(row))),
        _ => return Err(SlotError::Sink(format!("record {kind}/{id} is of an unknown kind"))),
    };

    decoded.map_err(|error| SlotError::Value { kind, id, error })
}

/// Builds a state from stored records.
#[derive(Debug)]
pub(crate) struct StateSink {
    loader: Loader,
}

impl Default for StateSink {
    fn default() -> Self {
        Self { loader: Loader::seeded(rand::random()) }
    }
}

impl RecordSink for StateSink {
    fn record(&mut self, kind: u8, id: u64, value: &[u8]) -> Result<(), SlotError> {
        let (key, record) = decode(kind, id, value)?;
        self.loader.record(key, record).map_err(|error| SlotError::Sink(error.to_string()))
    }

    fn digest(&mut self) -> u64 {
        self.loader.digest()
    }
}

impl StateSink {
    pub fn finish(self) -> Result<State, SlotError> {
        self.loader.finish().map_err(|error| SlotError::Sink(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use ratequeue_limiter::{
        Acquire, Change, Command, Definition, Edit, FeedbackSpec, Kind, LEVEL_MAX, LaneKey,
        LaneName, LaneSpec, LimitDraft, LimitName, Load, LogTime, Omitted, Patch, RequestId,
        ResourceName, ResourceSpec, caps,
    };

    use super::*;

    /// A resource with as many limits as are allowed, and the longest names.
    fn large_spec(adaptive: bool, lanes: usize) -> ResourceSpec {
        let names = (0..caps::LIMITS_PER_RESOURCE_MAX)
            .map(|nth| LimitName::new(&format!("{nth:a>0$}", caps::LIMIT_NAME_LEN_MAX)).unwrap());
        let (kind, quota, window_ms) = (Some(Kind::Rate), Some(1 << 52), Some(60_000));
        let limit = LimitDraft { kind, quota, window_ms, ..LimitDraft::default() };
        let capped = names.clone().take(caps::LANE_AMOUNTS_MAX / caps::LANES_CONFIGURED_MAX);
        let lane =
            LaneSpec { max: capped.map(|name| (name, 1 << 50)).collect(), ..LaneSpec::default() };
        let lanes = (0..lanes).map(|nth| {
            (LaneKey::new(&format!("{nth:a>0$}", caps::LANE_NAME_LEN_MAX)).unwrap(), lane.clone())
        });
        let limits = names.map(|name| (name, limit.clone())).collect();
        let spec = ResourceSpec::new(limits, Default::default(), Default::default()).unwrap();
        let feedback = FeedbackSpec { adaptive, ..FeedbackSpec::default() };
        spec.with_feedback(feedback).unwrap().with_lanes(lanes.collect()).unwrap()
    }

    #[test]
    fn the_largest_resource_fits_its_record_while_it_is_busy() {
        assert_eq!(lanes_that_fit(false), caps::LANES_CONFIGURED_MAX);
        assert!(lanes_that_fit(true) >= 28);
    }

    /// Returns the most lanes that a put accepts, and asserts that the busy resource can be stored.
    fn lanes_that_fit(adaptive: bool) -> usize {
        let resource = ResourceName::new("api").unwrap();
        let accepted = (0..=caps::LANES_CONFIGURED_MAX).rev().find_map(|lanes| {
            let definition = Definition::from(&large_spec(adaptive, lanes));
            let (omitted, plan) = (Omitted::Kept, Patch::Keep);
            let change = Change::Put { pattern: None, definition, omitted, plan };
            let mut put = Edit::new(RequestId::new("put").unwrap(), resource.clone(), change);
            put.attempt.claim = 1;
            let mut state = State::at_level(LEVEL_MAX);
            let applied = state.apply(1, LogTime(1 << 53), vec![Command::Edit(put.into())]);
            applied.outcomes.iter().all(Result::is_ok).then_some((state, lanes))
        });
        let (mut state, lanes) = accepted.unwrap();
        let acquires = (0..200).map(|nth| {
            Command::Acquire(Acquire {
                load: Load::Scalar(1 << 40),
                lane: LaneName::new(&format!("lane{}", nth % 8)).ok(),
                ..Acquire::new(RequestId::new(&format!("r{nth}")).unwrap(), resource.clone())
            })
        });
        // At this log time, the number of a window's segment has its longest encoding.
        for (index, command) in (2..).zip(acquires) {
            let now = LogTime((1 << 53) + index * 500_000);
            state.apply(index, now, vec![command]).outcomes.remove(0).unwrap();
        }

        let sizes = state.to_records().map(|(_, record)| encode(&record).unwrap().len());
        assert!(sizes.max().unwrap() > codec::caps::SMALL_RECORD_BYTES_MAX);
        lanes
    }
}
