//! An HTTP body that is rewritten while it streams.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use onceward_gates::request::completions::BodyEditor;

/// A body whose chunks pass through a [`BodyEditor`]. Trailers are dropped.
pub struct EditedBody<E> {
    /// The source, or `None` once it has ended.
    body: Option<Body>,
    editor: E,
    /// The declared bytes that are still to be sent. Any shortfall at the end is padded with spaces.
    length: Option<u64>,
}

impl<E> EditedBody<E> {
    pub fn new(body: Body, editor: E, length: Option<u64>) -> EditedBody<E> {
        EditedBody { body: Some(body), editor, length }
    }
}

impl<E: BodyEditor> HttpBody for EditedBody<E> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let (EditedBody { body, editor, length }, mut out) = (&mut *self, Vec::new());
        while let Some(source) = body.as_mut().filter(|_| out.is_empty()) {
            match ready!(Pin::new(source).poll_frame(context)).transpose()? {
                Some(frame) => frame.data_ref().into_iter().for_each(|chunk| editor.edit(chunk, &mut out)),
                None => {
                    (out, *body) = (editor.finish(), None);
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
