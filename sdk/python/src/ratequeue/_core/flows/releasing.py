"""Reports feedback, and releases leases. Feedback that the server rejects is dropped, so that the release succeeds."""

from __future__ import annotations

import functools
import logging
from collections.abc import Sequence
from dataclasses import dataclass, field

from ...errors import AuthError, LeaseLost, RateQueueError, Unavailable
from .. import responses, wire
from ..effects import Background, Flow, Sleep
from ..feedback import Feedback
from ..log import log, warn_once
from ..outage import RESPONSE_TIME_MIN
from ..outbox import OUTBOX
from ..responses import LeaseView
from ..state import Core, log_warning

RELEASE_FOR = 3.0
"""Seconds for which a release blocks. It then continues in the background."""
CLEANUP_TIMEOUT = 2.0
"""Seconds that an interrupted acquire, an ending event loop and an exiting process wait for their releases."""
_NOT_RELEASED = "lease %s could not be released and will expire: %s"


@dataclass(eq=False)
class Release:
    """A lease and its final report."""

    lease: LeaseView
    feedback: Feedback
    _item: str = field(default="", init=False)

    @property
    def item(self) -> str:
        """The release as an item of a batch."""
        self._item = self._item or wire.release_item(self.lease.id, self.feedback.fields())
        return self._item


def report(core: Core, lease: LeaseView, feedback: Feedback) -> Flow[bool]:
    """Sends feedback about a held lease. Returns False if it was not applied and should go with the release."""
    budget = min(core.settings.retry_timeout, RELEASE_FOR)
    while feedback:
        try:
            yield from core.send(wire.report(lease.id, feedback.fields()), budget)
            return True
        except RateQueueError as error:
            if not _rejects_feedback(error):
                log.debug("feedback for lease %s is left to its release: %s", lease.id, error)
                return False
            feedback = _reduce(core, lease, feedback, error)
    return False


def release(core: Core, lease: LeaseView, feedback: Feedback, valid_until: float, lost: bool = False) -> Flow[bool]:
    """Releases a lease, and returns False if it had already been lost. ``lost`` means that this was already logged.

    Never raises, because the work is done. Retries end when the lease expires, unless there is feedback, which the
    server still applies to an expired lease. The outbox takes over a release that decides a bill, and any other after
    the retry timeout.
    """
    budget = core.settings.retry_timeout
    if not feedback:
        budget = min(budget, max(1.0, valid_until - core.clock() + 1.0))
    until = core.clock() + budget
    try:
        return (yield from send_release(core, lease, feedback, min(budget, RELEASE_FOR), lost))
    except Unavailable as error:
        if OUTBOX.retry(lease.id, error.retry_after or 0.0):
            return not lost
        lease.settle({})
        start = core.clock() + (error.retry_after or 0.0)
        if until - start > RESPONSE_TIME_MIN:
            yield Background(functools.partial(_release_later, core, lease, feedback, start, until, lost, valid_until))
        elif not lost:
            OUTBOX.retry_until(core, Release(lease, feedback), valid_until)
            log.warning(_NOT_RELEASED, lease.id, error)
    return not lost


def release_all(core: Core, releases: Sequence[Release]) -> Flow[None]:
    """Releases leases of one group, in one batch if possible. Failures are logged, not raised."""
    left = list(releases)
    try:
        yield from _release_many(core, left, core.settings.retry_timeout, quiet=False)
    except Unavailable as error:
        if left := [release for release in left if not OUTBOX.retry(release.lease.id)]:
            for release in left:
                release.lease.settle({})
                OUTBOX.retry_until(core, release, core.clock() + release.lease.expires_in)
            others = f" and {len(left) - 1} more" if len(left) > 1 else ""
            log.warning(_NOT_RELEASED, left[0].lease.id + others, error)


def resend(core: Core, releases: Sequence[Release], seconds: float) -> Flow[None]:
    """Repeats releases of one group, whose leases may have expired meanwhile. Raises :class:`Unavailable`."""
    return _release_many(core, list(releases), seconds, quiet=True)


def _release_many(core: Core, left: list[Release], seconds: float, quiet: bool) -> Flow[None]:
    """Sends releases, and removes each from the list once a node has responded to it."""
    if len(left) > 1:
        left[:] = yield from _release_batch(core, left, seconds)
    while left:
        yield from send_release(core, left[0].lease, left[0].feedback, seconds, quiet)
        del left[0]


def _release_batch(core: Core, releases: list[Release], seconds: float) -> Flow[list[Release]]:
    """Returns the releases that did not simply succeed. Repeating each alone is safe, and handles its error."""
    subject = wire.lease_subject(releases[0].lease.id)
    request = wire.batch(wire.RELEASE_BATCH, subject, [release.item for release in releases])
    try:
        response = yield from core.send(request, seconds)
    except RateQueueError as error:
        if isinstance(error, Unavailable) and error.status != 501:
            raise
        return releases
    left = []
    for release, item in zip(releases, responses.batch_objects(response, len(releases))):
        for warning in responses.warnings_in(item):
            log_warning(subject, warning)
        if item.get("status") == 200 and (item.get("state") in ("released", "cancelled") or release.feedback.unused):
            OUTBOX.remove(release.lease.id)
            release.lease.settle(item)
        else:
            left.append(release)
    return left


def send_release(core: Core, lease: LeaseView, feedback: Feedback, seconds: float, quiet: bool) -> Flow[bool]:
    """Releases a lease, dropping any feedback that the server rejects. Raises :class:`Unavailable` after ``seconds``."""
    until = core.clock() + seconds
    level = logging.DEBUG if quiet else logging.WARNING
    while True:
        try:
            response = yield from core.send(wire.release(lease.id, feedback.fields()), seconds, until)
        except Unavailable:
            raise
        except RateQueueError as error:
            if feedback and _rejects_feedback(error):
                feedback = _reduce(core, lease, feedback, error)
                continue
            return _give_up(lease, error, level)

        OUTBOX.remove(lease.id)
        lease.settle(body := responses.released(response))
        state = body.get("state")
        if state in ("released", "cancelled") or not isinstance(state, str) or feedback.unused:
            return True
        log.log(level, "lease %s ended before its work did (%s)", lease.id, state)
        return False


def _give_up(lease: LeaseView, error: RateQueueError, level: int) -> bool:
    """Ends a release that the server has rejected. Returns False if the lease had been lost."""
    was_lost = isinstance(error, LeaseLost) and error.code != "lease-not-found"
    if was_lost:
        OUTBOX.remove(lease.id)
        log.log(level, "lease %s ended before its work did: %s", lease.id, error)
    elif isinstance(error, LeaseLost):
        OUTBOX.lose(lease.id, "the server no longer knows the lease")
    elif not OUTBOX.lose(lease.id, error):
        log.log(level, _NOT_RELEASED, lease.id, error)
    lease.settle({})
    return not was_lost


def _release_later(
    core: Core, lease: LeaseView, feedback: Feedback, start: float, until: float, lost: bool, valid_until: float
) -> Flow[None]:
    if start > core.clock():
        yield Sleep(max(0.0, start - core.clock()))
    try:
        yield from send_release(core, lease, feedback, until - start, lost)
    except Unavailable as error:
        if not lost:
            OUTBOX.retry_until(core, Release(lease, feedback), valid_until)
        log.log(logging.DEBUG if lost else logging.WARNING, _NOT_RELEASED, lease.id, error)


def _reduce(core: Core, lease: LeaseView, feedback: Feedback, error: RateQueueError) -> Feedback:
    """Returns rejected feedback without the part at fault, and logs what was dropped."""
    rest = feedback.reduced(error.field)
    dropped = " and ".join(name for name in feedback.fields() if name not in rest.fields())
    if feedback.observed and not rest.observed:
        # The report may name a limit that was removed.
        core.known.invalidate(lease.resource)
    message = "the server rejected the feedback for %s; continuing without %s: %s"
    warn_once(("feedback", lease.resource, dropped), message, lease.resource, dropped, error)
    return rest


def _rejects_feedback(error: RateQueueError) -> bool:
    """Returns True if the request might succeed with less feedback."""
    return not isinstance(error, (LeaseLost, AuthError, Unavailable))
