/**
 * The routes that show, set, test and remove the webhook. Its URL usually contains a credential, and is never returned.
 *
 * @module
 */
import type { Ha } from "../../ha/ha.ts";
import { hasPermission } from "../../platform/http/permissions.ts";
import { Problem } from "../../platform/http/problem.ts";
import { bindRoutes, type Route, type RouteCall } from "../../platform/http/route.ts";
import { HEALTH_API, type WebhookJson } from "../schemas.ts";
import { deliverMessage, WEBHOOK_SECRET_PREFIX } from "./delivery.ts";
import { createMessage } from "./outbox.ts";
import { WEBHOOK, type WebhookTarget } from "./state.ts";

const SECRET_BYTES = 32;

/** Binds the routes. A new URL is stored only after it has accepted a test message. */
export function webhookRoutes(ha: Ha): Route[] {
  const { node } = ha;
  return bindRoutes(HEALTH_API, {
    "GET /v1/webhook": (_input, call) => node.read(() => webhookToJson(ha, call)),
    "PUT /v1/webhook": async ({ body }, call) => {
      const { url } = body;
      // Catch up with the leader first, so that a new URL keeps the current signing secret.
      await ha.confirmedFor(call);
      const secret = body.secret ?? node.state(WEBHOOK).target?.secret ?? generateSecret();
      await sendTest(ha, { url, secret }, "Nothing was changed. Check the URL and the network");
      await setTarget(ha, { url, secret }, call);
      // A repeated request is deduplicated, so the stored secret may be the one that its first attempt generated.
      return { ...webhookToJson(ha, call), secret: node.state(WEBHOOK).target?.secret ?? secret };
    },
    "DELETE /v1/webhook": async (_input, call) => {
      await setTarget(ha, null, call);
      return webhookToJson(ha, call);
    },
    "POST /v1/webhook/test": async (_input, call) => {
      const { target } = await node.read(() => node.state(WEBHOOK));
      if (target === null) {
        throw new Problem("conflict", "No webhook is configured. Run pgraft ctl config webhook set URL");
      }
      await sendTest(ha, target, "Check the server at the webhook URL, and the network");
      return webhookToJson(ha, call);
    },
  });
}

/** Describes the webhook. Only an administrator sees its host. */
function webhookToJson({ node }: Ha, { identity }: RouteCall): WebhookJson {
  const { target, waiting, dropped, failure } = node.state(WEBHOOK);
  const host = target && hasPermission(identity, "administer") ? new URL(target.url).host : null;
  return { enabled: target !== null, host, waiting: waiting.length, dropped, failure };
}

/** Sends a test message, bypassing the queue. If that fails, throws a problem that ends with `advice`. */
async function sendTest({ node }: Ha, target: WebhookTarget, advice: string): Promise<void> {
  const text = `this is a test from ${node.name}. Primary changes and health findings will appear here.`;
  const result = await deliverMessage(
    node,
    target,
    createMessage(node, { event: "test", severity: "notice", text }),
  );
  if (result.kind === "failed") {
    throw new Problem("conflict", `${node.name} could not deliver a test message: ${result.reason}. ${advice}`);
  }
}

/** Commits a new target. Null turns the webhook off. */
function setTarget(ha: Ha, target: WebhookTarget | null, call: RouteCall): Promise<unknown> {
  // Changes of primary that are already complete are not announced. Epochs number them, starting above 0.
  const epoch = ha.state().history.findLast(({ openedAtMs }) => openedAtMs !== null)?.epoch ?? 0;
  return ha.node.proposer.proposeOnce(WEBHOOK, { type: "set", target, epoch }, call);
}

function generateSecret(): string {
  return WEBHOOK_SECRET_PREFIX + crypto.getRandomValues(new Uint8Array(SECRET_BYTES)).toBase64();
}
