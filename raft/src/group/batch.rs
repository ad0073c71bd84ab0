//! Submits several commands to the leader in one frame. A command that fails is retried
//! individually.

use futures::future::join_all;
use ratequeue_limiter::Command;

use crate::error::SubmitError;
use crate::group::forward::{ForwardReply, ForwardRequest};
use crate::group::handle::Group;
use crate::group::path::Path;
use crate::node::NodeId;
use crate::propose::proposal::Applied;

impl Group {
    /// As [`Group::submit`], for several commands. They are decided in order and independently, at
    /// little more than the cost of one.
    pub async fn submit_all(&self, commands: Vec<Command>) -> Vec<Result<Applied, SubmitError>> {
        if commands.is_empty() {
            return Vec::new();
        }

        let budget = self.retry_budget();
        let first = match self.leader() {
            Some(leader) if leader != self.node() => self.submit_all_to(leader, &commands).await,
            Some(_) | None => {
                let mut results = self.submit_all_local(commands.clone()).await;
                results.iter_mut().for_each(|result| self.allow_for_command(result, Path::Local));
                results
            }
        };

        if first.iter().all(Result::is_ok) {
            return first;
        }
        let again = |(command, result)| self.resubmit(command, budget.clone(), result);
        join_all(commands.iter().zip(first).map(again)).await
    }

    async fn submit_all_to(
        &self,
        leader: NodeId,
        commands: &[Command],
    ) -> Vec<Result<Applied, SubmitError>> {
        if !commands.iter().all(|command| self.leader_decodes(command)) {
            return join_all(commands.iter().map(|command| self.submit_once(command))).await;
        }

        let request = ForwardRequest::SubmitAll(commands.to_vec());
        let mut results = match self.ask(leader, &request).await {
            Ok(ForwardReply::SubmittedAll(results)) if results.len() == commands.len() => results,
            Ok(_) => vec![Err(SubmitError::UnknownOutcome); commands.len()],
            Err(error) => vec![Err(error); commands.len()],
        };
        results.iter_mut().for_each(|result| self.on_arrival(result));
        results
    }
}
