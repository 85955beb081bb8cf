//! Deliveries to mocks on the loopback interface, which apply the chat services' rules.
use super::Delivery;
use axum::{
    Json, Router,
    http::{HeaderMap, StatusCode, Uri},
    routing::post,
};
use serde_json::{Value, json};
use shoal_alert_decisions::Message;
use shoal_model::{
    Finding, Severity,
    alerts::{Receiver, ReceiverKind},
};
use tokio::{net::TcpListener, sync::mpsc};

const MARKUP: &str = "a & b ````` @everyone <users/all> [x](y) *z* 🐟";

/// The text that a service shows for a query and a body, or the rule that they break.
type Shown = Result<String, &'static str>;
type Rules = fn(&str, &Value) -> Shown;

fn message(count: usize, what: &str) -> Message {
    let finding = Finding { what: what.to_owned(), ..Finding::default() };
    Message { firing: vec![finding; count], resolved: Vec::new() }
}

/// Prepares the request for `url`, and sends it to the mock instead.
async fn deliver(url: &str, message: &Message, mock: Router) -> Result<(), String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, mock).await });
    let receiver = Receiver {
        kind: ReceiverKind::Webhook,
        url: url.as_bytes().to_vec().into(),
        severity: Severity::Warning,
        delay: 0,
    };
    let mut delivery = Delivery::new("chat", &receiver, "cluster", message)?;
    delivery.url.set_scheme("http").unwrap();
    delivery.url.set_ip_host(address.ip()).unwrap();
    delivery.url.set_port(Some(address.port())).unwrap();
    delivery.send().await
}

async fn shown(url: &str, path: &str, rules: Rules, message: &Message) -> String {
    let (sender, mut texts) = mpsc::unbounded_channel::<String>();
    let handler = move |uri: Uri, Json(body): Json<Value>| async move {
        match rules(uri.query().unwrap_or_default(), &body) {
            Ok(text) => {
                sender.send(text).unwrap();
                (StatusCode::OK, "")
            }
            Err(rule) => (StatusCode::BAD_REQUEST, rule),
        }
    };
    deliver(url, message, Router::new().route(path, post(handler))).await.unwrap();
    texts.try_recv().unwrap()
}

/// Sends a short alert, an oversized one, and a hundred at once.
async fn check_service(url: &str, path: &str, rules: Rules) {
    let short = shown(url, path, rules, &message(1, MARKUP)).await;
    assert!(short.replace('\u{200b}', "").replace('‹', "<").contains(MARKUP), "{short}");
    let long = shown(url, path, rules, &message(1, &MARKUP.repeat(1_000))).await;
    assert!(long.ends_with('…'), "{long}");
    for what in [String::new(), "\"".repeat(170)] {
        let many = shown(url, path, rules, &message(100, &what)).await;
        let omitted = 100 - many.matches("Remedy:").count();
        assert!(many.contains(&format!("and {omitted} more")), "{many}");
    }
}

fn require(holds: bool, rule: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(rule) }
}

fn code_in(text: &str) -> Shown {
    let parts: Vec<&str> = text.split("```").collect();
    match parts[..] {
        ["", code, ""] => Ok(code.trim().to_owned()),
        _ => Err("text outside a code block is markup"),
    }
}

fn discord(query: &str, body: &Value) -> Shown {
    let content = body["content"].as_str().ok_or("the message is empty")?;
    require(content.encode_utf16().count() <= 2_000, "the content is too long")?;
    require(body["allowed_mentions"]["parse"] == json!([]), "mentions notify people")?;
    require(query == "thread_id=7&wait=true", "wrong thread, or no confirmation")?;
    code_in(content)
}

fn google(query: &str, body: &Value) -> Shown {
    let text = body["text"].as_str().ok_or("the message is empty")?;
    require(query == "key=k&token=t%3D", "wrong credentials")?;
    require(body.as_object().unwrap().len() == 1, "unknown field")?;
    require(body.to_string().len() <= 32_000, "the message is too long")?;
    require(!text.contains("<users/"), "mentions notify people")?;
    code_in(text)
}

fn telegram(query: &str, body: &Value) -> Shown {
    let text = body["text"].as_str().ok_or("the message is empty")?;
    let length = text.encode_utf16().count();
    require(query == "chat_id=-100", "wrong chat, or the query overrides the body")?;
    require(length <= 4_096, "the message is too long")?;
    let whole = json!([{ "type": "pre", "offset": 0, "length": length }]);
    require(body["entities"] == whole, "mentions notify people")?;
    Ok(text.to_owned())
}

fn teams(query: &str, body: &Value) -> Shown {
    let attachment = &body["attachments"][0];
    let card = &attachment["content"];
    require(query == "sp=%2Frun&sig=s", "wrong signature")?;
    require(body["type"] == "message" && card["type"] == "AdaptiveCard", "no card")?;
    require(attachment["contentType"] == "application/vnd.microsoft.card.adaptive", "wrong type")?;
    require(2 * card.to_string().encode_utf16().count() <= 28_000, "the card is too large")?;
    let mut lines = Vec::new();
    for block in card["body"].as_array().ok_or("the card is empty")? {
        require(block["type"] == "RichTextBlock", "other blocks are Markdown")?;
        lines.extend(block["inlines"][0]["text"].as_str());
    }
    Ok(lines.join("\n"))
}

fn general(_query: &str, body: &Value) -> Shown {
    Ok(body["alerts"][0]["status"].as_str().ok_or("no alerts")?.to_owned())
}

#[tokio::test]
async fn discord_shows_plain_text_within_its_limit() {
    for url in [
        "https://discord.com/api/webhooks/1/token?thread_id=7",
        "https://ptb.discordapp.com/api/webhooks/1/token/slack?wait=false&thread_id=7",
    ] {
        check_service(url, "/api/webhooks/1/token", discord).await;
    }
}

#[tokio::test]
async fn google_chat_shows_plain_text_within_its_limit() {
    let url = "https://chat.googleapis.com/v1/spaces/A/messages?key=k&token=t%3D";
    check_service(url, "/v1/spaces/A/messages", google).await;
}

#[tokio::test]
async fn telegram_shows_plain_text_within_its_limit() {
    for url in [
        "https://api.telegram.org/bot1:token?chat_id=-100",
        "https://api.telegram.org/bot1:token/sendMessage?chat_id=-100&parse_mode=HTML&text=hi",
    ] {
        check_service(url, "/bot1:token/sendMessage", telegram).await;
    }
}

#[tokio::test]
async fn teams_shows_plain_text_within_its_limit() {
    let path = "/workflows/1/triggers/manual/paths/invoke";
    for host in ["prod-1.westus.logic.azure.com", "a.b.environment.api.powerplatform.com"] {
        check_service(&format!("https://{host}:443{path}?sp=%2Frun&sig=s"), path, teams).await;
    }
}

#[tokio::test]
async fn other_hosts_and_custom_workflows_get_the_general_fields() {
    let path = "/api/webhooks/1/token";
    for host in ["discord.com.example", "prod-1.westus.logic.azure.com"] {
        let url = format!("https://{host}{path}");
        assert_eq!(shown(&url, path, general, &message(1, "")).await, "firing");
    }
}

#[tokio::test]
async fn an_error_shows_the_start_of_the_body_without_credentials() {
    let echo = |uri: Uri, headers: HeaderMap, _body: String| async move {
        let authorization = headers["authorization"].to_str().unwrap();
        let escaped = uri.path().replace('/', "%2F");
        let rest = "more ".repeat(2_000);
        (StatusCode::NOT_FOUND, format!("No\r\n\x1b{uri} {escaped} {authorization} pwd {rest}"))
    };
    let url = "https://me:pwd@hooks.example/precious?sig=ab%2Bcd";
    let error = deliver(url, &message(1, ""), Router::new().fallback(echo)).await.unwrap_err();
    let start = "it responds with 404 Not Found: No /***?sig=***+*** /*** *** *** *** more";
    assert!(error.starts_with(start) && error.len() < 250, "{error}");
}
