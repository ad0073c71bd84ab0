//! A program written against `ratequeue-api` as of commit 082aae7 must still compile and work. If a
//! change to the crate breaks these files, do not adapt them: add a `#[non_exhaustive]` type or a
//! method to the crate instead.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

#[path = "../harness/mod.rs"]
mod harness;
mod types;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use ratequeue_api::client::{ByteStream, Client, ClientError, EventMessage, EventsRequest};
use ratequeue_api::event::EventKind;
use ratequeue_api::resource::{Kind, LeaseTimes};
use ratequeue_api::{
    AcquireRequest, ErrorCode, ExtendRequest, LeaseState, Limit, Load, Queue, ReleaseRequest,
    Resource, Secret, cluster, key,
};

const HOUR_MS: u64 = 3_600_000;

fn resource() -> Resource {
    let tokens = Limit {
        kind: Kind::Rate,
        algorithm: None,
        quota: 1000,
        window_ms: Some(HOUR_MS),
        burst: None,
        cost: None,
        true_up: None,
    };
    Resource {
        placement: None,
        limits: BTreeMap::from([("tokens".to_owned(), tokens)]),
        queue: Queue { max_waiting: 10, max_wait_ms: 5000, claim_ms: 1000 },
        lease: LeaseTimes { default_ttl_ms: 60_000, max_ttl_ms: HOUR_MS },
    }
}

#[tokio::test]
async fn a_released_program_works() -> Result<(), ClientError> {
    let node = harness::Node::start().await;
    let client = Client::new(&node.url(), None, Duration::from_secs(60))?;
    assert_eq!(client.put_resource("api", &resource()).await?.queue, resource().queue);
    assert_eq!(client.resource("api").await?.unwrap().limits["tokens"].quota, 1000);
    assert_eq!(client.resources(10, None).await?.items.len(), 1);

    let kinds = vec![EventKind::Granted];
    let mut events = client.events(&EventsRequest { resources: vec![], kinds, region: None });
    assert!(matches!(events.next().await?, EventMessage::Ready(_)));

    let request = AcquireRequest { load: Load::One(600), ..AcquireRequest::default() };
    let lease = client.acquire("api", &request, &Client::new_key(), |_| {}).await?;
    let EventMessage::Event(granted) = events.next().await? else { panic!("expected an event") };
    assert_eq!(granted.id.as_ref(), Some(&lease.id));
    let rejected = client.acquire("api", &request, &Client::new_key(), |_| {}).await.unwrap_err();
    assert_eq!(rejected.code(), Some(ErrorCode::LimitExceeded));

    client.extend(&lease.id, &ExtendRequest { ttl_ms: Some(HOUR_MS) }).await?;
    assert_eq!(client.leases("api", Some(LeaseState::Held), 10, None).await?.items.len(), 1);
    let used = ReleaseRequest { used: Some(Load::One(100)) };
    // Of the load of 600, only 100 were used.
    assert_eq!(client.release(&lease.id, &used).await?.refunded["tokens"], 500);
    assert_eq!(client.lease(&lease.id).await?.state, LeaseState::Released);

    let held = client.hold("api", &request, &Client::new_key(), |_| {}).await?;
    assert!(!held.is_lost() && held.lease().fencing_token > lease.fencing_token);
    held.release(&used).await?;
    let mut acquisition = client.acquisition("api", &request, &Client::new_key());
    acquisition.hold(|_| {}).await?.release_unused().await?;
    // Two leases have used 100 each, and the third was released unused.
    assert_eq!(client.stats("api").await?.limits["tokens"].used, 200);

    client.delete_resource("api").await?;
    assert!(client.resource("api").await?.is_none());
    Ok(())
}

/// Calls the remaining client methods to check their signatures. It is compiled, but never run.
#[expect(dead_code)]
async fn signatures(
    keys: (&key::CreateKeyRequest, &key::RotateKeyRequest),
    members: (&cluster::AdoptRequest, &cluster::ChangeRequest, &cluster::TransferLeaderRequest),
) -> Result<(), ClientError> {
    let client = Client::new("", None::<Secret>, Duration::ZERO)?;
    let client = client.trusting(Path::new(""))?.hasty(Duration::ZERO)?;
    let _: &[String] = client.urls();
    let _: ratequeue_api::series::StatsSeries = client.last_minute(None, 1).await?;

    let _: key::NewKey = client.create_key(keys.0).await?;
    let _: key::NewKey = client.rotate_key("", keys.1).await?;
    let _: ratequeue_api::List<key::KeyView> = client.keys(1, None).await?;
    let _: key::KeyView = client.own_key().await?;
    client.revoke_key("").await?;

    let _: cluster::ClusterView = client.cluster().await?;
    let _: cluster::NodesView = client.nodes().await?;
    let _: ByteStream = client.copy("").await?;
    let _: cluster::FormAnswer = client.form().await?;
    let _: cluster::AdoptAnswer = client.adopt(members.0).await?;
    let _: cluster::ChangeAnswer = client.change_members(members.1).await?;
    let _: cluster::TransferLeaderAnswer = client.transfer_leader(members.2).await?;

    let request = AcquireRequest::default();
    client.hold("", &request, "", |_| {}).await?.lost().await;
    client.acquisition("", &request, "").give_up().await
}
