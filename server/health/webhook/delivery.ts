import { Buffer } from "node:buffer";
import { createHmac } from "node:crypto";
import { messageOf, tlsErrorCodeOf, withDeadline } from "../../../base/mod.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import type { WebhookMessage, WebhookTarget } from "./state.ts";

const ANSWER_TIMEOUT_MS = 10_000;
/** Discord refuses more than 2,000. */
const MAX_SENTENCE_CHARS = 1900;
/** The workflows of Teams show only cards. The others would refuse these fields. */
const TEAMS_HOST = /\.(logic\.azure|powerplatform)\.com$/;
export const WEBHOOK_SECRET_PREFIX = "whsec_";

/** Slack, Mattermost and Google Chat show `text`, and Discord shows `content`. */
export function webhookBody(message: WebhookMessage, hostname: string): string {
  // Database users choose some of the names in a text, and must not call a whole channel with one.
  const text = `[${message.cluster}] ${message.text}`.slice(0, MAX_SENTENCE_CHARS).toWellFormed()
    .replaceAll("<", "‹").replaceAll("@", "＠");
  const content = { type: "AdaptiveCard", version: "1.2", body: [{ type: "TextBlock", text, wrap: true }] };
  const card = { type: "message", attachments: [{ contentType: "application/vnd.microsoft.card.adaptive", content }] };
  return JSON.stringify({ ...message, text, content: text, ...TEAMS_HOST.test(hostname) && card });
}

/** Sends a message once, signed as Standard Webhooks describes. Returns why that failed, without the URL, or null. */
export async function deliverMessage(
  { clock, signal: stop }: Pick<LocalNode, "clock" | "signal">,
  { url, secret }: WebhookTarget,
  message: WebhookMessage,
): Promise<string | null> {
  const body = webhookBody(message, new URL(url).hostname);
  const seconds = String(Math.floor(Date.now() / 1000));
  const key = Buffer.from(secret.slice(WEBHOOK_SECRET_PREFIX.length), "base64");
  const headers = {
    "content-type": "application/json",
    "webhook-id": message.id,
    "webhook-timestamp": seconds,
    "webhook-signature": `v1,${createHmac("sha256", key).update(`${message.id}.${seconds}.${body}`).digest("base64")}`,
  };
  return await withDeadline(clock, ANSWER_TIMEOUT_MS, stop, async (signal) => {
    try {
      const response = await fetch(url, { method: "POST", headers, body, signal, redirect: "manual" });
      await response.body?.cancel();
      return response.ok ? null : `it answers with the status ${response.status}`;
    } catch (error) {
      if (signal.aborted) return `it does not answer within ${ANSWER_TIMEOUT_MS / 1000} s`;
      const tls = tlsErrorCodeOf(error);
      // The error quotes the URL. Only the plain words at its end are safe.
      const words = /: ([A-Za-z ]+)( \(os error \d+\))?$/.exec(
        messageOf(error instanceof Error && error.cause || error),
      );
      return `the connection fails (${tls ? `TLS: ${tls.replaceAll("_", " ")}` : words?.[1] ?? "no reason is known"})`;
    }
  });
}
