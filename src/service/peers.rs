//! Dispatches peer RPCs to the service.

use std::sync::Arc;
use std::time::Instant;

use futures::FutureExt;
use futures::future::BoxFuture;

use super::Service;
use super::error::ServiceError;
use super::relay::PeerHandler;

use crate::node::peer_calls::{ApiCall, ApiReply, PeerAnswer, PeerCall, RelayAnswer, Verdict};

/// Serves relayed API requests as if a client had sent them to this node.
pub trait ApiHandler: Send + Sync + 'static {
    /// Serves a request. The future is dropped when the client disconnects.
    fn handle(&self, call: ApiCall) -> BoxFuture<'static, (Verdict, ApiReply)>;
}

/// Builds the peer RPC handler. Relayed API requests go to `api`, and all others to the service.
pub fn peer_handler(service: Service, api: impl ApiHandler) -> Arc<dyn PeerHandler> {
    Arc::new(Dispatcher { service, api: Arc::new(api) })
}

struct Dispatcher<A> {
    service: Service,
    api: Arc<A>,
}

impl<A: ApiHandler> PeerHandler for Dispatcher<A> {
    fn handle(&self, call: PeerCall) -> BoxFuture<'static, PeerAnswer> {
        let (service, api) = (self.service.clone(), Arc::clone(&self.api));
        async move {
            let answer = match call {
                PeerCall::Relay(call) => Ok(PeerAnswer::Relayed(relayed(&*api, call).await)),
                PeerCall::Report => Ok(PeerAnswer::Report(service.report().await)),
                PeerCall::View => Ok(PeerAnswer::View(service.cluster().await)),
                PeerCall::Standing => Ok(PeerAnswer::Standing(service.node.standing())),
                PeerCall::Appoint { global_term } => {
                    // A predecessor with a slow disk may not have reached the new term yet.
                    let own = service.node.member().map_or(0, |it| it.global.status().term);
                    service.node.candidacy.appoint(global_term.map(|term| term.max(own)));
                    Ok(PeerAnswer::Appointed)
                }
                PeerCall::ReportAge => service.report_age().map(PeerAnswer::ReportAge),
                PeerCall::RestoresRegion => {
                    Ok(PeerAnswer::RestoresRegion(service.node.restores_region()))
                }
                PeerCall::RestoreStatus => Ok(PeerAnswer::RestoreStatus(
                    crate::cluster::restore_status(&service.node).await,
                )),
                PeerCall::Change(request) => {
                    service.change_members(request).await.map(PeerAnswer::Change)
                }
                PeerCall::GiveBack(name) => {
                    service.give_back(&name).await.map(|()| PeerAnswer::GivenBack)
                }
                PeerCall::Exists(name) => service.exists(&name).await.map(PeerAnswer::Exists),
                PeerCall::Events(call) => service.events_page(call).await.map(PeerAnswer::Events),
                PeerCall::Unused5 | PeerCall::Unused10 => {
                    Ok(PeerAnswer::Refused("this request is no longer served".to_owned()))
                }
                PeerCall::Matching(query) => {
                    service.region_resources(query).await.map(PeerAnswer::Resources)
                }
                PeerCall::UsageBy(period, query) => {
                    service.region_usage(period, query).await.map(PeerAnswer::UsageBy)
                }
                PeerCall::Templates(query) => {
                    service.region_templates(query).await.map(PeerAnswer::Templates)
                }
            };
            answer.unwrap_or_else(|error: ServiceError| PeerAnswer::Refused(error.to_string()))
        }
        .boxed()
    }
}

async fn relayed(api: &impl ApiHandler, call: ApiCall) -> RelayAnswer {
    let since = Instant::now();
    let (verdict, reply) = api.handle(call).await;
    let handled_us = u64::try_from(since.elapsed().as_micros()).unwrap_or(u64::MAX);
    RelayAnswer { verdict, handled_us, reply }
}
