//! A body that is edited while it passes.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};

pub trait Edit: Unpin {
    fn edit(&mut self, piece: &[u8], out: &mut Vec<u8>);
    /// Returns what it has held back, because the body ends.
    fn rest(&mut self) -> Vec<u8>;
}

/// Trailers are dropped.
pub struct Edited<E> {
    /// `None` at the end.
    body: Option<Body>,
    editor: E,
    /// The bytes that it has promised and not yet sent. Blanks make up for those that are missing at the end.
    length: Option<u64>,
}

impl<E> Edited<E> {
    pub fn new(body: Body, editor: E, length: Option<u64>) -> Edited<E> {
        Edited { body: Some(body), editor, length }
    }
}

impl<E: Edit> HttpBody for Edited<E> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let (Edited { body, editor, length }, mut out) = (&mut *self, Vec::new());
        while let Some(source) = body.as_mut().filter(|_| out.is_empty()) {
            match ready!(Pin::new(source).poll_frame(context)).transpose()? {
                Some(frame) => frame.data_ref().into_iter().for_each(|piece| editor.edit(piece, &mut out)),
                None => {
                    (out, *body) = (editor.rest(), None);
                    out.resize(length.map_or(out.len(), |length| length as usize), b' ');
                }
            }
        }
        *length = length.map(|length| length.saturating_sub(out.len() as u64));
        Poll::Ready((!out.is_empty()).then(|| Ok(Frame::data(out.into()))))
    }

    fn size_hint(&self) -> SizeHint {
        self.length.map(SizeHint::with_exact).unwrap_or_default()
    }
}
