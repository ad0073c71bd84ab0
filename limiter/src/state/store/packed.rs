//! The table of resources, which keeps idle instances in a compact form.
//!
//! Packing is local to a replica and changes no record. An idle instance is packed when it is
//! hashed or loaded, and a command unpacks it before it does anything else with it.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use crate::collections::paged::Paged;
use crate::limit::Counter;
use crate::model::ids::ResourceId;
use crate::model::name::{NamePattern, ResourceName};
use crate::model::spec::ResourceSpec;
use crate::model::time::LogTime;
use crate::state::feedback::pause::PauseState;
use crate::state::resource::{Resource, ResourceRecord, Role, Sharing};
use crate::state::store::changes::Tracked;
use crate::state::stored::resource::{Gates, attach_gates, gates_of};
use crate::state::templates::Instance;

/// The size of the cache of origins.
const ORIGINS_KNOWN: usize = 1021;

/// All resources. It dereferences to those that are not packed.
#[derive(Debug, Default)]
pub(crate) struct ResourceTable {
    pub(super) unpacked: Paged<ResourceId, Resource>,
    pub(super) packed: Paged<ResourceId, Tracked<Packed>>,
    /// A direct-mapped cache, by the address of the spec.
    origins: Vec<Option<Arc<Origin>>>,
}

/// An idle instance.
#[derive(Debug, Clone)]
pub(super) struct Packed {
    name: ResourceName,
    origin: Arc<Origin>,
    /// [`Own`], encoded.
    own: Box<[u8]>,
}

/// The fields that all instances of one version of a template have in common.
#[derive(Debug, PartialEq, Eq)]
struct Origin {
    spec: Arc<ResourceSpec>,
    template: ResourceName,
    pattern: NamePattern,
    version: u64,
    effective_index: u64,
}

/// The other fields: counters, `limits_made`, the pause with `recalled_until`, `followed`,
/// `keep_until`, `eviction` and gates.
type Own =
    (Box<[Counter]>, u32, (Option<Box<PauseState>>, LogTime), u64, LogTime, Option<u64>, Gates);

impl Packed {
    pub(super) fn unpack(&self) -> ResourceRecord {
        let own = postcard::from_bytes::<Own>(&self.own);
        debug_assert!(own.is_ok(), "this process encoded the bytes");
        let (
            mut counters,
            limits_made,
            (pause, recalled_until),
            followed,
            keep_until,
            eviction,
            gates,
        ) = own.unwrap_or_default();
        attach_gates(&mut counters, gates);
        let Origin { spec, template, pattern, version, effective_index } = &*self.origin;
        let (template, pattern) = (template.clone(), pattern.clone());
        let role = Role::Instance(Instance { template, pattern, followed, keep_until, eviction });
        ResourceRecord {
            name: self.name.clone(),
            version: *version,
            effective_index: *effective_index,
            spec: spec.clone(),
            counters,
            limits_made,
            sweep: None,
            deleted: false,
            pause,
            sharing: Some(Box::new(Sharing { role, lanes: None, recalled_until, own: None })),
        }
    }
}

impl ResourceTable {
    /// The number of resources, packed or not.
    pub fn count(&self) -> usize {
        self.unpacked.len() + self.packed.len()
    }

    pub fn name(&self, id: ResourceId) -> Option<&ResourceName> {
        let unpacked = self.unpacked.get(id).map(|resource| &resource.name);
        unpacked.or_else(|| self.packed.get(id).map(|packed| &packed.name))
    }

    /// A copy of the record of a packed instance.
    pub fn copy_packed(&self, id: ResourceId) -> Option<ResourceRecord> {
        self.packed.get(id).map(|packed| packed.unpack())
    }

    /// Copies of the records of all packed instances.
    pub fn copies_packed(&self) -> impl Iterator<Item = (ResourceId, ResourceRecord)> {
        self.packed.iter().map(|(id, packed)| (id, packed.unpack()))
    }

    /// Packs a resource if it is an idle instance. Its hash must be fresh.
    pub(super) fn pack(&mut self, id: ResourceId) -> Option<()> {
        let record = self.unpacked.get(id).filter(|record| !record.deleted)?;
        let instance = record.instance().filter(|instance| instance.eviction.is_some())?;
        let Instance { template, pattern, followed, keep_until, eviction } = instance;
        let ResourceRecord { counters, limits_made, pause, .. } = &**record;
        let own = (
            counters,
            limits_made,
            (pause, record.recalled_until()),
            followed,
            keep_until,
            eviction,
            gates_of(counters),
        );
        let mut buffer = [0; 256];
        let own = match postcard::to_slice(&own, &mut buffer) {
            Ok(bytes) => Box::from(&*bytes),
            Err(_) => postcard::to_stdvec(&own).ok()?.into(),
        };

        self.origins.resize(ORIGINS_KNOWN, None);
        let known = self.origins.get_mut(Arc::as_ptr(&record.spec).addr() % ORIGINS_KNOWN)?;
        let origin = Origin {
            spec: record.spec.clone(),
            template: template.clone(),
            pattern: pattern.clone(),
            version: record.version,
            effective_index: record.effective_index,
        };
        let origin = match known {
            Some(known) if **known == origin => known.clone(),
            _ => known.insert(Arc::new(origin)).clone(),
        };
        let record = self.unpacked.remove(id)?.record;
        self.packed.insert(id, record.map(|record| Packed { name: record.name, origin, own }));
        Some(())
    }
}

impl Deref for ResourceTable {
    type Target = Paged<ResourceId, Resource>;
    fn deref(&self) -> &Paged<ResourceId, Resource> {
        &self.unpacked
    }
}

impl DerefMut for ResourceTable {
    fn deref_mut(&mut self) -> &mut Paged<ResourceId, Resource> {
        &mut self.unpacked
    }
}
