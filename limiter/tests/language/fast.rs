//! The script commands for fast grants. They drive real block holders, which read the script's
//! state and use log time as their clock. A holder's *report* is a log command that settles its
//! permits, closes its blocks and opens new ones.
//!
//! ```text
//! put and patch: [grants=fast|committed]
//! fast NAME [owner=N] [call=N] [as acquire]: requests a permit from the holder
//! sync NAME [units=UNITS] [stop=true]: applies the holder's reports until it has none
//! report NAME LABEL [units=UNITS] [stop=true]: builds a report
//! deliver LABEL: applies that report
//! restart NAME [same_process=true]: replaces the holder
//!     fast, sync, report and restart: [node=N]
//! open NAME UNITS [ttl=T] [node=N] [salt=N]: opens a block for a holder that never reports
//! close BLOCK GRANTED: closes a block, from which GRANTED permits were granted
//! adopt KEY [owner=N] [forged=true]: turns an unsettled permit into a lease
//! awaits NAME INDEX: shows whether the response to the change at INDEX still waits for holders
//! ```
//! `UNITS` has the form `one.10/load.100/input.5`. In a report, it replaces the amounts that the
//! holder requests for its next block. `stop=true` makes the holder stop using its blocks.

use std::collections::BTreeMap;

use goldenscript::ArgumentConsumer;
use ratequeue_limiter::{
    CloseBlock, FastRequest, Grants, Holder, HolderId, KeyId, LeaseView, LogTime, Miss, OpenBlock,
    Report, ResourceName, State, SyncBlocks, Units,
};

use super::{Result, acquire, cost, next_number, number, print, resource, take, time_ms};

/// The holders of a script, by node and resource.
#[derive(Default)]
pub struct Holders {
    holders: BTreeMap<(u64, ResourceName), (HolderId, Holder)>,
    /// The number of salts that were issued.
    salts: u128,
}

pub fn grants(text: &str) -> Result<Grants> {
    match text {
        "fast" => Ok(Grants::Fast),
        "committed" => Ok(Grants::Committed),
        _ => Err(format!("unknown value of grants: {text}").into()),
    }
}

/// Parses `owner=N`, the id of the API key that makes the request.
pub fn owner(args: &mut ArgumentConsumer<'_>) -> Result<Option<KeyId>> {
    Ok(args.lookup_parse("owner")?.map(KeyId))
}

fn node(args: &mut ArgumentConsumer<'_>) -> Result<u64> {
    Ok(args.lookup_parse("node")?.unwrap_or(1))
}

fn units(text: &str) -> Result<Units> {
    let amount = |part: &str| {
        let (name, amount) =
            part.split_once('.').ok_or_else(|| format!("invalid units: {text}"))?;
        Ok((cost(name)?, number(amount)?))
    };
    text.split('/').map(amount).collect()
}

/// Parses the arguments of `close` into a report that only closes that block.
pub fn close(args: &mut ArgumentConsumer<'_>) -> Result<SyncBlocks> {
    let closes = vec![CloseBlock { block: next_number(args)?, granted: next_number(args)? }];
    Ok(SyncBlocks { closes, ..SyncBlocks::new(HolderId { node: 0, process: 0 }) })
}

/// Formats the items of a report as one line.
pub fn summary(sync: &SyncBlocks) -> String {
    let settles = sync.settles.iter().map(|settle| format!("settle {}", settle.acquire.request));
    let closes = sync.closes.iter().map(|close| format!("close {}", close.block));
    let opens = sync.opens.iter().map(|open| format!("open {}", print::units(&open.units)));
    let items: Vec<_> = settles.chain(closes).chain(opens).collect();
    if items.is_empty() { "nothing".to_owned() } else { items.join(", ") }
}

/// The arguments of `sync` and `report`.
pub struct ReportArgs {
    node: u64,
    resource: ResourceName,
    units: Option<Units>,
    should_stop: bool,
}

impl ReportArgs {
    pub fn parse(args: &mut ArgumentConsumer<'_>) -> Result<Self> {
        Ok(Self {
            node: node(args)?,
            resource: resource(args)?,
            units: take(args, "units").map(units).transpose()?,
            should_stop: args.lookup_parse("stop")?.unwrap_or(false),
        })
    }
}

impl Holders {
    /// Returns a node's holder for a resource, and creates it on first use.
    fn holder(&mut self, node: u64, resource: &ResourceName) -> &mut (HolderId, Holder) {
        let id = HolderId { node, process: 1 };
        let holder = self.holders.entry((node, resource.clone()));
        holder.or_insert_with(|| (id, Holder::new(id, resource.clone())))
    }

    /// Returns a new salt for a block. A holder needs a unique one for each block that it opens.
    fn salt(&mut self) -> u128 {
        self.salts += 1;
        self.salts << 64
    }

    /// Requests a permit from a holder. Returns the key of the request, and the result.
    pub fn grant(
        &mut self,
        (state, now): (&State, LogTime),
        args: &mut ArgumentConsumer<'_>,
        serial: u64,
    ) -> Result<(String, std::result::Result<LeaseView, Miss>)> {
        let (node, owner) = (node(args)?, owner(args)?);
        let call = args.lookup_parse("call")?.unwrap_or(1);
        let acquire = acquire(args, serial)?;
        let request = FastRequest { acquire: &acquire, owner, call, is_keyed: true };
        let result = self.holder(node, &acquire.resource).1.grant(state, request, (now.0, now));
        Ok((acquire.request.to_string(), result))
    }

    /// Builds a holder's next report. Without a salt, the holder stops using its blocks.
    pub fn report(&mut self, (state, now): (&State, LogTime), args: &ReportArgs) -> SyncBlocks {
        let salt = Some(self.salt()).filter(|_| !args.should_stop);
        let (id, holder) = self.holder(args.node, &args.resource);
        let mut report = Report::new(*id);
        holder.report(state, now.0, salt, &mut report);
        if let (Some(open), Some(units)) = (report.sync.opens.first_mut(), &args.units) {
            open.units.clone_from(units);
        }
        report.sync
    }

    /// Replaces a holder with an empty one. It gets a new process id, unless `same_process=true`.
    pub fn restart(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<()> {
        let (node, resource) = (node(args)?, resource(args)?);
        let (id, holder) = self.holder(node, &resource);
        id.process += u64::from(!args.lookup_parse("same_process")?.unwrap_or(false));
        *holder = Holder::new(*id, resource);
        Ok(())
    }

    /// Parses the arguments of `open` into a report that only opens a block.
    pub fn open(&mut self, now: LogTime, args: &mut ArgumentConsumer<'_>) -> Result<SyncBlocks> {
        let open = OpenBlock {
            resource: resource(args)?,
            sent_us: now.0,
            salt: args.lookup_parse("salt")?.unwrap_or(self.salt()),
            units: units(&args.next_pos().ok_or("missing units")?.value)?,
            ttl_ms: time_ms(take(args, "ttl").unwrap_or("10s"))?,
        };
        let holder = HolderId { node: node(args)?, process: 0 };
        Ok(SyncBlocks { opens: vec![open], ..SyncBlocks::new(holder) })
    }
}
