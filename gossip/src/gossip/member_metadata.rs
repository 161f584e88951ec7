//! Cards: what each member says about itself, beyond the fixed fields of its record.
//!
//! A card is an event of its own kind, which older releases relay. Like any event it lasts while its origin lives.

use bytes::Bytes;

use super::Gossip;
use crate::slots::Key;
use crate::wire::{Item, KindCode};
use crate::{MAX_BODY_BYTES, Now, PeerId, PublishError, Subject};

impl Gossip {
    /// Replaces this node's card. Unchanged content sends nothing.
    ///
    /// # Errors
    ///
    /// If `body` is too long or the node has left. Nothing changes in that case.
    pub fn set_card(&mut self, now: Now, body: Bytes) -> Result<(), PublishError> {
        if self.left {
            return Err(PublishError::Left);
        }
        if body.len() > MAX_BODY_BYTES {
            return Err(PublishError::BodyTooLarge { length: body.len() });
        }
        if self.own_card.as_ref() != Some(&body) {
            self.rewrite(now, &key_of(self.me().peer), Some(body.clone()))?;
            self.own_card = Some(body);
            self.settle(now);
        }
        Ok(())
    }

    /// The card of a member or of this node. Older releases have none.
    pub fn card(&self, peer: &PeerId) -> Option<Bytes> {
        let raw = self.slots.raw(&key_of(*peer))?;
        Item::read(raw).ok()?.event.content
    }

    /// Whether another member's card has arrived or changed since the last call.
    pub const fn take_card_news(&mut self) -> bool {
        std::mem::replace(&mut self.has_card_news, false)
    }
}

/// The subject differs from the origin, because equal ones would put all cards into one bucket.
fn key_of(origin: PeerId) -> Key {
    Key {
        subject: Subject::from_bytes(blake3::derive_key("dfnode 1 card", origin.as_bytes())),
        origin,
        kind: KindCode::CARD,
    }
}
