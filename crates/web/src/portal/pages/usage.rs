//! The *Usage* page: how much of each limit the customer has used.

use maud::{Markup, html};

use crate::page::{history, icon, ui, usage::UsageMeter};

pub fn content(meters: &[UsageMeter]) -> Markup {
    html! {
        (ui::heading("Usage", "What you have used of your limits, and when they reset.", ""))
        (ui::card("Your limits", "", html! {
            @if meters.is_empty() {
                (ui::empty_state(icon::GAUGE, "No limits to show", "This page lists the limits of your plan, and any quota that you have used up."))
            } @else {
                div.meters { @for meter in meters { (meter.to_markup(&meter.usage.policy, "")) } }
            }
        }))
        (history::render_period_cards(meters))
    }
}
