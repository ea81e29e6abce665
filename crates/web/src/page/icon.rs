//! The SVG icons. Each is one path on a 24 by 24 grid, and always appears next to a text label with the same meaning.

use maud::{Markup, Render, html};

#[derive(Debug, Clone, Copy)]
pub struct Icon(&'static str);

pub const LOGO: Icon = Icon("M4 12h12M11 6l6 6-6 6M20.5 5v14");
pub const HOME: Icon = Icon("M4 11l8-7 8 7v9h-5v-6H9v6H4z");
pub const PULSE: Icon = Icon("M3 12h4l3-7 4 14 3-7h4");
pub const SLIDERS: Icon = Icon("M4 7h9m4 0h3M4 17h3m4 0h9M13 4.5h4v5h-4zM7 14.5h4v5H7z");
pub const PERSON: Icon = Icon("M8 8a4 4 0 1 0 8 0 4 4 0 1 0-8 0M4.5 20.5c1-7 14-7 15 0");
pub const GATE: Icon = Icon("M4 20V11a8 7.5 0 0 1 16 0v9M2.5 20h19M12 4v16M4 13h16");
pub const KEY: Icon = Icon("M3 12a4 4 0 1 0 8 0 4 4 0 1 0-8 0M11 12h10v4M17 12v3");
pub const GRID: Icon = Icon("M4 4h6v6H4zM14 4h6v6h-6zM4 14h6v6H4zM14 14h6v6h-6z");
pub const SEND: Icon = Icon("M4 4l17 8-17 8 3-8zM7 12h7");
pub const NODES: Icon = Icon("M4 4h16v6.5H4zM4 13.5h16V20H4zM7.5 7.25h1M7.5 16.75h1");
pub const LIST: Icon = Icon("M5 3.5h14v17H5zM9 8h6M9 12h6M9 16h3");
pub const CODE: Icon = Icon("M8 7l-5 5 5 5M16 7l5 5-5 5");
pub const GAUGE: Icon = Icon("M5 19a9 9 0 1 1 14 0zM12 14l4-5");
pub const MENU: Icon = Icon("M4 6h16M4 12h16M4 18h16");
pub const PLUS: Icon = Icon("M12 5v14M5 12h14");
pub const BACK: Icon = Icon("M14 6l-6 6 6 6");
pub const SEARCH: Icon = Icon("M4 10.5a6.5 6.5 0 1 0 13 0 6.5 6.5 0 1 0-13 0M15.5 15.5L20 20");
pub const CHECK: Icon = Icon("M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0M8 12.5l3 3 5-6");
pub const ALERT: Icon = Icon("M12 4l9.5 16h-19zM12 10v4M12 17v.1");
pub const BAN: Icon = Icon("M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0M5.7 5.7l12.6 12.6");
pub const INFO: Icon = Icon("M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0M12 11v5M12 8v.1");

impl Render for Icon {
    fn render(&self) -> Markup {
        html! { svg.icon viewBox="0 0 24 24" aria-hidden="true" { path d=(self.0) {} } }
    }
}
