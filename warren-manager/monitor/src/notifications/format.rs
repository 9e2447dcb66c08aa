//! Words a batch of notifications for each type of receiver.
//!
//! A webhook gets all of them as JSON. A chat gets one text with a paragraph for each, the worst first, as many as fit.
//!
//! Messages quote what containers and their clients have said. That goes only into places where it is plain text.

use std::cmp::Reverse;

use serde_json::{Value, json};
use warren_manager_state::Notification;
use warren_proto::v1::{NotifierType, Severity};

use super::news::{ENDED, urgency};

/// Maximum size of a text in bytes. Slack takes 3,000 characters in a section, and ntfy turns more than 4,096 bytes into
/// an attachment.
const MAX_TEXT: usize = 2900;
/// The bytes that are kept free for the line that counts the rest.
const LAST_LINE: usize = 50;

/// The headers and body of a POST request.
#[derive(Debug)]
pub struct HttpPayload {
    /// Names and values.
    pub headers: Vec<(&'static str, &'static str)>,
    /// JSON or plain text.
    pub body: String,
}

/// Words a batch, beside which `omitted` notifications were lost. Returns `None` for a heartbeat, which has no content.
#[must_use]
pub fn payload(
    kind: NotifierType,
    cluster: &str,
    ui_host: Option<&str>,
    batch: &[Notification],
    omitted: usize,
) -> Option<HttpPayload> {
    let link = |news: &Notification| ui_host.map(|host| format!("https://{host}{}", page_of(news)));
    let listed = listed(batch);
    // A chat gets one link: that of the first paragraph.
    let first_link = listed.first().and_then(|news| link(news));
    let as_json =
        |body: Value| HttpPayload { headers: vec![("Content-Type", "application/json")], body: body.to_string() };
    Some(match kind {
        NotifierType::Heartbeat => return None,
        NotifierType::Webhook | NotifierType::Unspecified => {
            let notifications: Vec<_> = batch.iter().map(|news| to_json(news, link(news))).collect();
            as_json(json!({"version": 1, "cluster": cluster, "notifications": notifications, "omitted": omitted}))
        }
        NotifierType::Slack => {
            let text = text(&listed, omitted, for_slack);
            let section = json!({"type": "section", "text": {"type": "plain_text", "text": text, "emoji": false}});
            let as_block = |url| json!({"type": "context", "elements": [{"type": "mrkdwn", "text": format!("<{url}|Open in Warren>")}]});
            let blocks = Vec::from_iter([section].into_iter().chain(first_link.map(as_block)));
            as_json(
                json!({"text": text, "blocks": blocks, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false}),
            )
        }
        NotifierType::Ntfy => {
            let priority =
                if batch.iter().any(|news| urgency(news) == Severity::Critical) { "high" } else { "default" };
            let headers = vec![("Content-Type", "text/plain; charset=utf-8"), ("Priority", priority)];
            let last_line = first_link.map(|url| format!("\n{url}")).unwrap_or_default();
            HttpPayload { headers, body: text(&listed, omitted, str::to_owned) + &last_line }
        }
    })
}

/// Returns the path of the page that shows a notification's subject. Ids and the names of stacks and services need no escapes.
fn page_of(Notification { stack, incident, object_kind, name, .. }: &Notification) -> String {
    match stack {
        Some(stack) if !incident.is_empty() => format!("/incidents/{incident}?stack={stack}"),
        Some(stack) if object_kind == "service" => format!("/stacks/{stack}/services/{name}"),
        Some(stack) => format!("/stacks/{stack}"),
        None => "/".to_owned(),
    }
}

fn to_json(news: &Notification, link: Option<String>) -> Value {
    json!({
        "event": news.event,
        "problem": Some(&news.problem).filter(|id| !id.is_empty()),
        "at": news.at.to_proto(),
        "severity": news.severity.word(),
        "objectKind": news.object_kind,
        "stack": news.stack.as_ref().map(ToString::to_string),
        "name": news.name,
        "message": news.message,
        "why": news.why,
        "nextStep": news.next_step,
        "incident": Some(&news.incident).filter(|id| !id.is_empty()),
        "link": link,
    })
}

/// Returns the notifications for a chat, the worst first.
fn listed(batch: &[Notification]) -> Vec<&Notification> {
    // Of a problem that has changed while it waited, only the last word counts.
    let is_last = |(at, news): &(usize, &Notification)| {
        news.problem.is_empty() || batch[at + 1..].iter().all(|later| later.problem != news.problem)
    };
    let mut sorted: Vec<_> = batch.iter().enumerate().filter(is_last).map(|(_, news)| news).collect();
    sorted.sort_by_key(|news| Reverse(urgency(news)));
    sorted
}

/// Lists the worst notifications that fit, and counts the others.
fn text(sorted: &[&Notification], omitted: usize, escape: impl Fn(&str) -> String) -> String {
    let mut text = String::new();
    let mut rest = omitted + sorted.len();
    for news in sorted {
        let paragraph = escape(&paragraph(news));
        let room = MAX_TEXT - LAST_LINE - text.len();
        if paragraph.len() > room && !text.is_empty() {
            break;
        }
        text += &paragraph[..paragraph.floor_char_boundary(room)];
        rest -= 1;
    }
    if rest > 0 {
        text += &format!("and {rest} more: run `warren problems`");
    }
    text.trim_end().to_owned()
}

fn paragraph(news: &Notification) -> String {
    let label = if news.event == ENDED { "resolved" } else { news.severity.word() };
    let mut lines = vec![format!("{}: {}", label.to_uppercase(), news.message)];
    lines.extend(news.why.iter().map(|line| format!("  {line}")));
    lines.extend((!news.next_step.is_empty()).then(|| format!("  next: {}", news.next_step)));
    // A line break would let a message pose as another notification.
    lines.iter().map(|line| line.replace(char::is_control, " ") + "\n").collect()
}

/// Escapes Slack's three control characters. Other chats that take its format read a bare `@all` or `[text](link)`,
/// which a zero-width space breaks.
fn for_slack(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('@', "@\u{200b}")
        .replace("](", "]\u{200b}(")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saying(message: &str) -> Notification {
        Notification { message: message.to_owned(), severity: Severity::Warning, ..Notification::default() }
    }

    #[test]
    fn users_text_stays_text() {
        let batch = [saying("<!channel> @all\r\nCRITICAL: x")];
        let body = |kind| payload(kind, "", None, &batch, 0).expect("a payload").body;
        assert_eq!(body(NotifierType::Ntfy), "WARNING: <!channel> @all  CRITICAL: x");
        let slack: Value = serde_json::from_str(&body(NotifierType::Slack)).expect("JSON");
        assert_eq!(slack["text"], "WARNING: &lt;!channel&gt; @\u{200b}all  CRITICAL: x");
        assert_eq!(slack["blocks"][0]["text"]["type"], "plain_text");
    }

    #[test]
    fn a_chat_gets_the_link_of_the_worst() {
        let of_shop = Notification { stack: "shop".parse().ok(), ..saying("slow") };
        let batch =
            [of_shop.clone(), Notification { severity: Severity::Critical, incident: "9g".to_owned(), ..of_shop }];
        let body = |kind| payload(kind, "", Some("ui.example"), &batch, 0).expect("a payload").body;
        assert!(body(NotifierType::Ntfy).ends_with("\nhttps://ui.example/incidents/9g?stack=shop"));
        assert!(body(NotifierType::Slack).contains("<https://ui.example/incidents/9g?stack=shop|"));
        assert!(body(NotifierType::Webhook).contains(r#""link":"https://ui.example/stacks/shop""#));
    }

    #[test]
    fn a_long_batch_has_the_worst_first_and_counts_the_rest() {
        let mut batch = vec![saying(&"ü&".repeat(180)); 99];
        batch.push(Notification { severity: Severity::Critical, ..saying("down") });
        let text = text(&listed(&batch), 900, for_slack);
        assert!(text.len() <= MAX_TEXT && text.starts_with("CRITICAL: down\n"), "{text}");
        assert!(text.ends_with("\nand 997 more: run `warren problems`"), "{text}");
    }
}
