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

export function webhookRoutes(ha: Ha): Route[] {
  const { node } = ha;
  const describe = ({ identity }: RouteCall): WebhookJson => {
    const { target, waiting, dropped, failure } = node.state(WEBHOOK);
    const host = target && hasPermission(identity, "administer") ? new URL(target.url).host : null;
    return { enabled: target !== null, host, waiting: waiting.length, dropped, failure };
  };
  const sendTest = async (target: WebhookTarget, advice: string): Promise<void> => {
    const text = `this is a test from ${node.name}. Changes of primary and findings will appear here.`;
    const result = await deliverMessage(
      node,
      target,
      createMessage(node, { event: "test", severity: "notice", text }),
    );
    if (result.kind === "failed") {
      throw new Problem("conflict", `${node.name} can't deliver a test message: ${result.reason}. ${advice}`);
    }
  };
  const setTarget = (target: WebhookTarget | null, call: RouteCall): Promise<unknown> => {
    // Changes of primary that are already complete are not announced.
    const epoch = ha.state().history.findLast(({ openedAtMs }) => openedAtMs !== null)?.epoch ?? 0;
    return node.proposer.proposeOnce(WEBHOOK, { type: "set", target, epoch }, call);
  };
  return bindRoutes(HEALTH_API, {
    "GET /v1/webhook": (_input, call) => node.read(() => describe(call)),
    "PUT /v1/webhook": async ({ body: { url, secret: requestedSecret } }, call) => {
      await ha.confirmedFor(call);
      const secret = requestedSecret ?? node.state(WEBHOOK).target?.secret ?? generateSecret();
      await sendTest({ url, secret }, "Nothing was changed: check the URL and the network");
      await setTarget({ url, secret }, call);
      return { ...describe(call), secret: node.state(WEBHOOK).target?.secret ?? secret };
    },
    "DELETE /v1/webhook": async (_input, call) => {
      await setTarget(null, call);
      return describe(call);
    },
    "POST /v1/webhook/test": async (_input, call) => {
      const { target } = await node.read(() => node.state(WEBHOOK));
      if (target === null) throw new Problem("conflict", "There is no webhook; pgraft ctl webhook set URL sets one");
      await sendTest(target, "Check the receiver and the network");
      return describe(call);
    },
  });
}

function generateSecret(): string {
  return WEBHOOK_SECRET_PREFIX + crypto.getRandomValues(new Uint8Array(SECRET_BYTES)).toBase64();
}
