//! Deletes rows of usage in one group, or counts those that would be deleted.

use std::time::{Duration, Instant};

use ratequeue_limiter::{Command, DeleteUsage, DeletedUsage, Reply};
use ratequeue_raft::Group;

use super::error::ServiceError;
use super::router::{Attempt, Handled, RequestKind, Router, decided};
use super::{RequestContext, Service};

/// A request starts no further step after this time, and returns the position to continue from.
const REQUEST_TIME: Duration = Duration::from_secs(1);

impl Service {
    /// Deletes the rows of a placement, for as long as one request should take.
    ///
    /// # Errors
    /// The placement does not exist or is unavailable. Repeating the request is safe.
    pub async fn delete_usage(
        &self,
        placement: &str,
        delete: &DeleteUsage,
        is_dry_run: bool,
        context: &RequestContext,
    ) -> Attempt<DeletedUsage> {
        self.node.joined_member()?.check_region(placement)?;
        let kind = if is_dry_run { RequestKind::Read } else { RequestKind::Delete };
        let delete = async |group: Group| {
            group.read_barrier().await?;
            let (began, mut sum) = (Instant::now(), DeletedUsage::default());
            let (mut from, mut index) = (Some(delete.from.clone()), None);
            while let Some(from_here) = from.take_if(|_| began.elapsed() < REQUEST_TIME) {
                let step = DeleteUsage { filter: delete.filter.clone(), from: from_here };
                let result = self.delete_some(&group, step, is_dry_run).await;
                let (deleted, at) = match result {
                    Err(error) if index.is_some() => return Err(error.after_effect()),
                    result => result?,
                };
                sum.daily_rows += deleted.daily_rows;
                sum.monthly_rows += deleted.monthly_rows;
                sum.spend = sum.spend.saturating_add(deleted.spend);
                (from, index) = (deleted.next, at);
            }
            Ok((DeletedUsage { next: from, ..sum }, index))
        };
        Router::new(&self.node, context, kind)?.by_group(placement, delete).await
    }

    async fn delete_some(
        &self,
        group: &Group,
        step: DeleteUsage,
        is_dry_run: bool,
    ) -> Handled<DeletedUsage> {
        if is_dry_run {
            let group = group.clone();
            let preview = move || group.read(|state| state.preview_deletion(&step));
            return Ok((self.node.lists.run(preview).await?, None));
        }
        match decided(group.submit(Command::DeleteUsage(step)).await?)? {
            (Reply::UsageDeleted(deleted), index) => Ok((deleted, index)),
            _ => Err(ServiceError::unexpected_reply()),
        }
    }
}
