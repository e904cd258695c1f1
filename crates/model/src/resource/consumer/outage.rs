//! Delivery outages: since when a receiver has been failing, and whether the cluster has stopped retrying.

use super::{Channel, Consumer};
use crate::{
    State,
    apply::check,
    level::Level,
    refusal::{Code, Refusal},
    resource::signals::StreamStatus,
};

impl Consumer {
    /// Returns why the cluster cannot deliver events to this consumer, or an empty string while delivery works.
    #[must_use]
    pub fn delivery_problem(&self) -> String {
        match self.channel.stream().filter(|stream| stream.status != StreamStatus::Enabled) {
            None if self.is_gone => format!("posting has stopped: {}", self.undelivered),
            None => self.undelivered.clone(),
            Some(stream) if stream.reason.is_empty() => format!("its stream is {}", stream.status.as_str()),
            Some(stream) => format!("its stream is {}: {}", stream.status.as_str(), stream.reason),
        }
    }

    /// Clears the failure, so that delivery resumes without waiting for the next retry.
    pub(crate) fn end_outage(&mut self) {
        self.undelivered.clear();
        (self.undelivered_since, self.is_gone) = (None, false);
    }

    /// Like [`Self::end_outage`], but also re-enables a stream that the cluster has stopped.
    pub(super) fn resume_delivery(&mut self) {
        if let Channel::Signals(stream) = &mut self.channel
            && self.is_gone
        {
            (stream.status, stream.reason) = (StreamStatus::Enabled, String::new());
        }
        self.end_outage();
    }
}

impl State {
    pub(crate) fn record_delivery_failure(
        &mut self,
        mut consumer: Consumer,
        detail: &str,
    ) -> Result<(), Refusal> {
        check::required_text("detail", detail, Code::TextRequired)?;
        let mut since = consumer.undelivered_since;
        // The start of an outage is stored from level 3 on.
        if self.level() >= Level::THIRD {
            since.get_or_insert(self.now());
        }
        let has_changed = consumer.undelivered != detail || consumer.undelivered_since != since;
        if consumer.channel.has_server_cursor() && !consumer.is_gone && has_changed {
            (consumer.undelivered, consumer.undelivered_since) = (detail.to_owned(), since);
            self.resource.consumers.put(consumer.name.clone(), consumer);
        }
        Ok(())
    }

    /// Stops delivery to a consumer. A stream is disabled only if its receiver reported that it is gone. Otherwise it
    /// is paused, so that a receiver that comes back misses nothing.
    pub(crate) fn record_receiver_gone(
        &mut self,
        mut consumer: Consumer,
        detail: &str,
        reported_by_receiver: bool,
    ) -> Result<(), Refusal> {
        check::required_text("detail", detail, Code::TextRequired)?;
        match &mut consumer.channel {
            Channel::Webhook(_) => {}
            Channel::Signals(stream) if stream.status == StreamStatus::Enabled => {
                stream.status =
                    if reported_by_receiver { StreamStatus::Disabled } else { StreamStatus::Paused };
                detail.clone_into(&mut stream.reason);
            }
            Channel::Signals(_) | Channel::Feed => return Ok(()),
        }
        (consumer.undelivered, consumer.is_gone) = (detail.to_owned(), true);
        consumer.undelivered_since.get_or_insert(self.now());
        self.resource.consumers.put(consumer.name.clone(), consumer);
        Ok(())
    }
}
