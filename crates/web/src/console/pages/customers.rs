//! The page *Customers*: those who have a plan, and the way to any other.

use maud::{Markup, html};

use super::customer_path;
use crate::{
    console::customers::Plans,
    page::{
        icon, query,
        ui::{self, Tone},
    },
};

pub fn content(plans: &Plans, has_more: bool) -> Markup {
    let search = ui::search("/console/customer", "key", "Customer's key or account", "", "");
    html! {
        (ui::heading("Customers", "Customers with an assigned plan. To open any other, search for its key.", search))
        div.card {
            @if plans.is_empty() {
                (ui::empty(icon::PERSON, "No plans assigned", "Add plans to a policy, then open a customer to assign one."))
            } @else {
                table {
                    thead { tr { th { "Customer" } th { "Plan and policies" } } }
                    tbody {
                        @for (key, of_key) in plans {
                            tr {
                                td.name { a href=(customer_path(key)) { (key) } }
                                td {
                                    @if of_key.is_empty() { span.quiet { "Default" } }
                                    @for (plan, policies) in of_key {
                                        div { (ui::badge(Tone::Info, plan)) " " span.quiet { (policies.join(", ")) } }
                                    }
                                }
                            }
                        }
                    }
                }
            }
            @if let Some((last, _)) = plans.last_key_value().filter(|_| has_more) {
                div.pager { a.button href={ "?" (query(&[("after", last)])) } { "Next" } }
            }
        }
    }
}
