//! Line icons on a grid of 24 by 24.

use maud::{Markup, Render, html};

#[derive(Debug, Clone, Copy)]
pub struct Icon(&'static str);

impl Render for Icon {
    fn render(&self) -> Markup {
        html! { svg.icon viewBox="0 0 24 24" aria-hidden="true" { path d=(self.0) {} } }
    }
}

pub const ALERT: Icon = Icon("M12 3.5 22 20H2zM12 10v4M12 17v.1");
pub const AUDIT: Icon = Icon("M6 3h8l5 5v13H6zM14 3v5h5M9.5 13h6M9.5 17h4");
pub const CHECK: Icon = Icon("m4.5 12.5 5 5 10-11");
pub const CLIENTS: Icon = Icon("M9 2v5M15 2v5M6 7h12v4a6 6 0 0 1-12 0zM12 17v5");
pub const CLOCK: Icon = Icon("M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0M12 7v5l3.5 2");
pub const COPY: Icon = Icon("M9 9h12v12H9zM5 15H3V3h12v2");
pub const DEAD_LETTERS: Icon = Icon("M3 4h18v4H3zM5 8v12h14V8M10 12l4 4M14 12l-4 4");
pub const GROUPS: Icon = Icon("M2 12h20M8 12c4 0 3-7 8-7h6M8 12c4 0 3 7 8 7h6");
pub const INFO: Icon = Icon("M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0M12 11v5M12 8v.1");
pub const MESSAGES: Icon = Icon("M3 5h18v14H3zM3 7l9 6.5L21 7");
pub const MOON: Icon = Icon("M20.5 14.5A9 9 0 1 1 9.5 3.5a8 8 0 0 0 11 11");
pub const MQTT: Icon = Icon("M4 4a16 16 0 0 1 16 16M4 11a9 9 0 0 1 9 9M4.5 19.5v.1");
pub const OVERVIEW: Icon = Icon("M3 3h7v10H3zM14 3h7v5h-7zM14 12h7v9h-7zM3 17h7v4H3z");
pub const PLUS: Icon = Icon("M12 5v14M5 12h14");
pub const PULSE: Icon = Icon("M2 12h5l3-8 4 16 3-8h5");
pub const QUOTAS: Icon = Icon("M4.5 19a9.5 9.5 0 1 1 15 0M12 14l4.5-5");
pub const RAFT: Icon = Icon(
    "M9 5a3 3 0 1 0 6 0 3 3 0 1 0-6 0M2 18a3 3 0 1 0 6 0 3 3 0 1 0-6 0M16 18a3 3 0 1 0 6 0 3 3 0 1 0-6 0\
     M10.5 8l-4 7M13.5 8l4 7M8 18h8",
);
pub const SCREEN: Icon = Icon("M3 4h18v12H3zM8 20h8M12 16v4");
pub const SEARCH: Icon = Icon("M3.5 10.5a7 7 0 1 0 14 0 7 7 0 1 0-14 0M15.5 15.5 21 21");
pub const SEND: Icon = Icon("M21 3 3 10l7.5 3.5L14 21zM10.5 13.5 21 3");
pub const SIGN_OUT: Icon = Icon("M10 4H4v16h6M10 12h11M17 8l4 4-4 4");
pub const SUN: Icon = Icon(
    "M8 12a4 4 0 1 0 8 0 4 4 0 1 0-8 0M12 2v2M12 20v2M2 12h2M20 12h2M5 5l1 1M18 18l1 1M5 19l1-1M18 6l1-1",
);
pub const TOPICS: Icon = Icon("M12 3 2 8l10 5 10-5zM2 12.5l10 5 10-5M2 17l10 5 10-5");
pub const TRANSACTIONS: Icon = Icon("M4 8h16l-4-4M20 16H4l4 4");
pub const ROLES: Icon = Icon("M12 3l8 3v6c0 5-4 8-8 9-4-1-8-4-8-9V6zM9 12l2 2 4-4");
pub const USERS: Icon = Icon("M8 8a4 4 0 1 0 8 0 4 4 0 1 0-8 0M4 21c0-7 16-7 16 0");
