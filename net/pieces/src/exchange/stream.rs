//! Decides which piece a node of the chain *streams*: passes on to the next node while the piece still arrives.
//!
//! A node that waited for the whole piece would add its transfer time to the pull of every later node. A streamed piece
//! adds only that of one block, whatever the sizes of the pieces and the length of the chain. The sender holds back the
//! last block until it has verified the piece, so no node gets a whole piece that is wrong.
//!
//! A streamed piece leaves a node no faster than it arrives, and so hides what the node's own link can do. The nodes that
//! must show this in order to find slow links therefore send whole pieces.

use super::Exchange;
use crate::place::Role;

/// A node streams only behind this many others. The speeds that those show reveal a slow node in the first place.
pub(crate) const EARLIER_NODES_MIN: usize = 3;

/// A node streams only while its parent has at most this many pieces left for it. With more, its link or the parent's is
/// the slowest so far.
const BACKLOG_MAX: usize = 2;

impl<P: Copy + Ord> Exchange<P> {
    /// The piece that [`Exchange::choose`] may choose although it has not arrived yet.
    #[must_use]
    pub fn streamed(&self) -> Option<usize> {
        self.streamed.filter(|piece| self.arriving.contains_key(piece))
    }

    /// Lets a piece be sent only once it has arrived. Call this if it arrives too slowly, before the next node takes
    /// this one for slow.
    pub fn stop_streaming(&mut self, piece: usize) {
        self.streamed.take_if(|streamed| *streamed == piece);
    }

    /// Whether a piece that `from` begins may be streamed. Without tickets, a node may receive from several others at
    /// once, so a streamed piece would leave its link half idle.
    pub(super) fn may_stream_from(&self, from: P) -> bool {
        let Role::Placed(place) = self.role else { return false };
        place.is_from_queue()
            && self.supply.parent() == Some(from)
            && self.placed().filter(|(earlier, ..)| *earlier < place).count() >= EARLIER_NODES_MIN
            && self.owed().is_none_or(|(_, pieces)| pieces <= BACKLOG_MAX)
    }
}
