//! One timer for all request heads of a connection.
//!
//! hyper starts and cancels a timer for every request, and both take a lock that all threads share.
//! Postponing a running timer takes none.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use parking_lot::Mutex;

/// Each new sleep replaces the previous one. An HTTP/1.1 connection has only one at a time.
#[derive(Clone)]
pub struct HeadTimer(Arc<Mutex<Pin<Box<tokio::time::Sleep>>>>);

impl HeadTimer {
    pub fn new() -> Self {
        Self(Arc::new(Mutex::new(Box::pin(tokio::time::sleep(Duration::ZERO)))))
    }
}

impl Timer for HeadTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.0.lock().as_mut().reset(deadline.into());
        Box::pin(self.clone())
    }

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into()
    }
}

impl Sleep for HeadTimer {}

impl Future for HeadTimer {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.lock().as_mut().poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::time::timeout;

    use super::*;
    use crate::http::conn::HEAD_TIMEOUT;

    #[tokio::test]
    async fn a_new_sleep_replaces_a_pending_or_expired_one() {
        let (timer, short) = (HeadTimer::new(), Duration::from_millis(20));
        for request_time in [Duration::ZERO, short * 2] {
            let _ = timer.sleep(short).now_or_never();
            tokio::time::sleep(request_time).await;
            assert!(timeout(short * 2, timer.sleep(HEAD_TIMEOUT)).await.is_err());

            let since = timer.now();
            assert!(timeout(HEAD_TIMEOUT / 2, timer.sleep(short)).await.is_ok());
            assert!(timer.now() - since >= short);
        }
    }
}
