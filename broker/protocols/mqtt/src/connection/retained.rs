//! The retained messages of new subscriptions. They are read a page at a time as the window allows, and the streams
//! wait for them, so that an older value never follows a newer one. For the same reason, a resumed session that
//! repeats a subscription gets its backlog first. The position is part of the session's progress.

use std::collections::VecDeque;
use std::sync::Arc;

use ledgermq_common::devices::{ScanPosition, Source, Subscription, SubscriptionOptions};
use ledgermq_edge::mqtt::RetainedPage;
use tokio::time::Instant;

use super::Connection;
use super::deliveries::{Selection, until_read};
use super::streams::Page;

#[derive(Default)]
pub struct Retained {
    scans: VecDeque<Scan>,
    last_scan: u64,
    is_fetching: bool,
    /// Above the `as_of` of every scan of this connection.
    next_as_of: u64,
}

struct Scan {
    number: u64,
    filter: String,
    options: SubscriptionOptions,
    follows_backlog: bool,
    /// Newer values arrive through the streams.
    as_of: u64,
    /// The last topic name that was sent or skipped.
    after: String,
    /// With the position of the next page, if there is one.
    page: Option<(Page, Option<String>)>,
}

impl Retained {
    /// With the scans that earlier connections have not finished.
    pub fn resumed(subscriptions: &[Subscription], at: &ScanPosition) -> Self {
        let (mut retained, reached) = (Self::default(), (at.as_of, &at.filter));
        for of in subscriptions
            .iter()
            .filter(|of| of.retained_as_of > 0 && (of.retained_as_of, &of.filter) >= reached)
        {
            retained.request(of, false);
        }
        if let Some(scan) = retained.scans.front_mut().filter(|scan| (scan.as_of, &scan.filter) == reached) {
            scan.after.clone_from(&at.after);
        }
        retained
    }

    /// Replaces an unfinished scan of the same filter, which bounds their number.
    pub fn request(&mut self, subscription: &Subscription, follows_backlog: bool) {
        let (filter, options, as_of) =
            (subscription.filter.clone(), subscription.options, subscription.retained_as_of);
        self.scans.retain(|scan| scan.filter != filter);
        self.last_scan += 1;
        self.next_as_of = self.next_as_of.max(as_of + 1);
        let at = self.scans.partition_point(|scan| (scan.as_of, &scan.filter) < (as_of, &filter));
        self.scans.insert(
            at,
            Scan {
                number: self.last_scan,
                filter,
                options,
                follows_backlog,
                as_of,
                after: String::new(),
                page: None,
            },
        );
    }

    pub fn position(&self) -> ScanPosition {
        match self.scans.front() {
            Some(scan) => {
                ScanPosition { as_of: scan.as_of, filter: scan.filter.clone(), after: scan.after.clone() }
            }
            None => ScanPosition { as_of: self.next_as_of, ..ScanPosition::default() },
        }
    }

    pub fn is_done(&self) -> bool {
        self.scans.is_empty()
    }

    pub fn cancel(&mut self, filters: &[String]) {
        self.scans.retain(|scan| !filters.contains(&scan.filter));
    }

    pub fn page_expires(&self) -> Option<Instant> {
        Some(self.scans.front()?.page.as_ref()?.0.expires_at)
    }

    pub fn drop_expired_page(&mut self, now: Instant) {
        if let Some(scan) = self.scans.front_mut() {
            scan.page.take_if(|(page, _)| page.expires_at <= now);
        }
    }
}

impl Connection {
    /// Returns whether it is the streams' turn.
    pub(super) fn deliver_retained(&mut self) -> bool {
        while let Some(mut scan) = self.retained.scans.pop_front() {
            if scan.follows_backlog && self.streams.has_backlog() {
                self.retained.scans.push_front(scan);
                return true;
            }
            if !self.send_page(&mut scan) {
                self.fetch_retained(&scan);
                self.retained.scans.push_front(scan);
                return false;
            }
        }
        self.retained.scans.shrink_to_fit();
        true
    }

    /// Returns whether the scan is complete.
    fn send_page(&mut self, scan: &mut Scan) -> bool {
        let Some((page, next)) = &mut scan.page else { return false };
        while let Some(stored) = page.messages.front() {
            let subject = &stored.message.subject;
            let mut selection = Selection::of(&scan.options, stored);
            selection.retain = true;
            let is_wanted = !(scan.options.no_local && stored.message.publisher == self.terms.client_id);
            if is_wanted && !self.offer(stored, &selection, Source::Retained { subject: subject.clone() }) {
                return false;
            }
            scan.after.clone_from(subject);
            page.messages.pop_front();
        }
        let Some(next) = next.take() else { return true };
        (scan.after, scan.page) = (next, None);
        false
    }

    fn fetch_retained(&mut self, scan: &Scan) {
        if scan.page.is_some() || self.retained.is_fetching || !self.has_room() {
            return;
        }
        self.retained.is_fetching = true;
        let (front, filter, after) = (Arc::clone(&self.front), scan.filter.clone(), scan.after.clone());
        let (number, as_of) = (scan.number, scan.as_of);
        let read = move || {
            let (front, filter, after) = (Arc::clone(&front), filter.clone(), after.clone());
            async move {
                let reserved = Page::reserve(&front).await;
                let page = front.devices.retained(&filter, &after, as_of).await;
                page.map(|RetainedPage { messages, next }| (Page::new(messages, reserved), next))
            }
        };
        self.spawn(until_read(read), move |connection, page| {
            connection.retained.is_fetching = false;
            if let Some(scan) = connection.retained.scans.front_mut().filter(|scan| scan.number == number) {
                scan.page = Some(page);
            }
        });
    }
}
