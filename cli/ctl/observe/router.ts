/**
 * `ctl node router`: shows and drains a router. Unlike most commands, these affect only the contacted node.
 *
 * @module
 */
import { formatRoundedBytes } from "../../../base/mod.ts";
import type { RouterJson } from "../../../server/router/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import type { Paint } from "../../framework/text.ts";
import { ctlCommand } from "../command.ts";
import type { CtlSession } from "../session.ts";
import { formatCell, tableLines } from "../table.ts";
import { printOrWatch, WATCH_OPTION, type WatchOutput } from "../watch.ts";

const COLUMNS = ["PORT", "NODE", "ROLE", "SESSIONS"];

/** Formats counts by reason, omitting zeros. */
function reasonsText(counts: Readonly<Record<string, number>>): string {
  const occurred = Object.entries(counts).filter(([, count]) => count !== 0);
  const parts = occurred.map(([reason, count]) => `${count} ${reason}`);
  return parts.length === 0 ? "none" : parts.join(", ");
}

function stateText(router: RouterJson): string {
  if (router.drained) return "Drained: the router is not accepting new sessions";
  const why = router.waiting_reason;
  return why === null ? "The router is accepting sessions" : `Read-write clients are waiting: ${why}`;
}

function routerText(router: RouterJson, paint: Paint): string {
  const rows = router.sessions.map(({ port, node, role, count }) => [port, node, role, count].map(formatCell));
  const lines = [
    stateText(router),
    `Waiting clients: ${router.waiting}; longest wait: ${router.longest_wait_ms} ms; ` +
    `connecting: ${router.connecting}; cancel requests: ${router.pending_cancels}`,
    `Since startup: ${router.accepted} accepted; rejected: ${reasonsText(router.refused)}; ` +
    `terminated: ${reasonsText(router.terminated)}; moved: ${router.moved}`,
    `Traffic: ${formatRoundedBytes(router.bytes_from_clients)} from clients, ` +
    `${formatRoundedBytes(router.bytes_from_servers)} from servers`,
  ];
  if (rows.length > 0) lines.push("", ...tableLines(COLUMNS, rows, paint));
  return lines.join("\n");
}

async function fetchRouterStatus({ client, paint }: CtlSession): Promise<WatchOutput> {
  const router = await client.call("GET /v1/router");
  return { body: router, text: routerText(router, paint) };
}

async function drainOrResume(session: CtlSession, action: "drain" | "resume"): Outcome {
  const response = await session.client.call(`POST /v1/router/${action}`);
  await session.printSuccess(response, stateText(response));
}

export const ROUTER_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl node router",
    summary: "Show, drain or resume the contacted node's router",
    examples: {
      "pgraft ctl node router status": "Show where the local router sends its sessions",
      "pgraft ctl --api 10.0.0.2:8008 node router drain": "Stop accepting new sessions on 10.0.0.2",
    },
  },
  ctlCommand({
    path: "ctl node router status",
    summary: "Show sessions by node, and waiting and rejected clients",
    examples: { "pgraft ctl node router status --watch": "Refresh until Ctrl-C" },
    options: { watch: WATCH_OPTION },
    run: ({ options: { watch } }, session) => printOrWatch(session, watch, () => fetchRouterStatus(session)),
  }),
  ctlCommand({
    path: "ctl node router drain",
    summary: "Stop accepting sessions on this node; existing sessions continue",
    about: [
      "The router refuses connections until it is resumed or the node restarts, so that clients and load " +
      "balancers use other nodes.",
    ],
    examples: { "pgraft ctl node router drain": "Drain the local router before maintenance" },
    run: (_call, session) => drainOrResume(session, "drain"),
  }),
  ctlCommand({
    path: "ctl node router resume",
    summary: "Accept sessions on this node again",
    examples: { "pgraft ctl node router resume": "Resume the local router after maintenance" },
    run: (_call, session) => drainOrResume(session, "resume"),
  }),
];
