//! The layout around the content of every page: its stylesheets and scripts, the navigation, and the sign-out button.

use maud::{DOCTYPE, Markup, html};

use super::{
    FORMS, HTMX, LIVE, STALE, STYLE,
    icon::{self, Icon},
};

/// An entry of the navigation.
#[derive(Debug, Clone, Copy)]
pub struct NavLink {
    /// The heading of the link's group, or an empty string.
    pub group: &'static str,
    pub address: &'static str,
    pub name: &'static str,
    pub icon: Icon,
}

pub struct PageLayout<'p> {
    /// The base path of the pages: `/portal` or `/console`.
    pub root: &'static str,
    /// The brand name in the header and the page title.
    pub name: &'p str,
    pub logo: Markup,
    /// What the header shows after the name.
    pub aside: Markup,
    /// Further elements of the head.
    pub head: Markup,
    pub title: &'p str,
    /// The navigation links. Without any, the content is one card in the middle of the screen.
    pub links: &'p [NavLink],
    /// The name of the link that this page belongs to.
    pub current: &'p str,
    /// The URL that the sign-out button posts to, if there is one.
    pub sign_out: Option<String>,
    /// The address and the text of a link that leaves these pages.
    pub exit: Option<(&'p str, String)>,
    pub styles: &'static [&'static str],
    pub scripts: &'static [&'static str],
}

impl PageLayout<'_> {
    pub fn render_with_content(&self, content: &Markup) -> Markup {
        let file = |name: &str| format!("{}/assets/{name}", self.root);
        let layout = if self.links.is_empty() { "alone" } else { self.root.trim_start_matches('/') };
        html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    meta name="htmx-config" content=r#"{"includeIndicatorStyles":false,"allowEval":false,"timeout":8000}"#;
                    meta name="now" content=(onceward_services::now_ms());
                    title { (self.title) " – " (self.name) }
                    @for style in [self.styles, &[STYLE]].concat() { link rel="stylesheet" href=(file(style)); }
                    (self.head)
                    @for script in [&[HTMX, LIVE, FORMS, STALE], self.scripts].concat() { script src=(file(script)) defer {} }
                }
                body class=(layout) {
                    a.skip href="#main" { "Skip to the content" }
                    header.top {
                        div.brand { span.logo aria-hidden="true" { (self.logo) } strong { (self.name) } (self.aside) }
                        @if !self.links.is_empty() { (self.navigation()) }
                    }
                    main #main { (content) }
                }
            }
        }
    }

    /// Renders the navigation. On a narrow screen it is a popover, which needs no JavaScript.
    fn navigation(&self) -> Markup {
        html! {
            button.opens-menu type="button" popovertarget="menu" { (icon::MENU) "Menu" }
            div #menu popover {
                nav aria-label="Pages" {
                    @for group in self.links.chunk_by(|one, next| one.group == next.group) {
                        @if !group[0].group.is_empty() { span.group { (group[0].group) } }
                        @for link in group {
                            a href=(link.address) aria-current=[(link.name == self.current).then_some("page")] { (link.icon) (link.name) }
                        }
                    }
                    @if let Some((address, text)) = &self.exit { a href=(address) { (icon::BACK) (text) } }
                }
                @if let Some(address) = &self.sign_out {
                    form method="post" action=(address) { button { "Sign out" } }
                }
            }
        }
    }
}
