import { formatRoundedBytes } from "../../base/mod.ts";
import {
  ROUTER_RESPONSE,
  type RouterJson,
} from "../../server/platform/http/schemas.ts";
import { type CliCommand, type CommandGroup, defineGroup } from "../command.ts";
import { EXIT } from "../io.ts";
import { formatCell, tableLines } from "./output.ts";
import { ctlCommand, type CtlSession, printSuccess } from "./session.ts";
import { printOrWatch, WATCH_OPTION, type WatchOutput } from "./watch.ts";

const COLUMNS = ["PORT", "NODE", "ROLE", "EPOCH", "SESSIONS"];

function sessionRow(one: RouterJson["sessions"][number]): string[] {
  const { epoch } = one;
  return [
    one.port,
    formatCell(one.node),
    one.role,
    epoch === 0 ? "-" : String(epoch),
    formatCell(one.count),
  ];
}

/** Formats counts by reason, omitting zeros. */
function reasonsText(counts: Readonly<Record<string, number>>): string {
  const parts = Object.entries(counts).filter(([, count]) => count !== 0)
    .map(([reason, count]) => `${count} ${reason}`);
  return parts.length === 0 ? "none" : parts.join(", ");
}

function stateText(router: RouterJson): string {
  if (router.drained) {
    return "Drained: the router accepts no new sessions";
  }
  const why = router.why_waiting;
  return why === null ? "The router accepts sessions" : `Writers wait: ${why}`;
}

function routerText(
  router: RouterJson,
  paint: CtlSession["paint"],
): string {
  const rows = router.sessions.map(sessionRow);
  return [
    stateText(router),
    `Waiting: ${router.waiting}, the longest for ${router.longest_wait_ms} ms; opening: ${router.opening}; cancel requests: ${router.cancels}`,
    `Since its start: ${router.accepted} accepted; refused: ${
      reasonsText(router.refused)
    }; ended: ${reasonsText(router.ended)}; moved: ${router.moved}`,
    `Bytes: ${formatRoundedBytes(router.bytes_from_clients)} from clients, ${
      formatRoundedBytes(router.bytes_from_servers)
    } from servers`,
    ...rows.length === 0 ? [] : ["", ...tableLines(COLUMNS, rows, paint)],
  ].join("\n");
}

async function fetchRouterStatus(
  { client, paint }: CtlSession,
): Promise<WatchOutput> {
  const router = await client.get(ROUTER_RESPONSE, "/v1/router");
  return {
    body: router,
    text: routerText(router, paint),
    exitCode: EXIT.ok,
  };
}

async function drain(
  session: CtlSession,
  what: "drain" | "resume",
): Promise<number> {
  const answer = await session.client.call(ROUTER_RESPONSE, {
    method: "POST",
    path: `/v1/router/${what}`,
    body: {},
    isIdempotent: true,
    isLocal: true,
  });
  await printSuccess(session, answer, stateText(answer));
  return EXIT.ok;
}

/** The commands for the contacted node's router. */
export const ROUTER_COMMANDS: readonly (CliCommand | CommandGroup)[] = [
  defineGroup({
    path: "ctl router",
    summary: "See and drain the router of the contacted node",
    examples: [
      {
        line: "pgraft ctl router status",
        does: "See where this machine's sessions are routed",
      },
      {
        line: "pgraft ctl --api 10.0.0.2:8008 router drain",
        does: "Have the node at 10.0.0.2 take no new sessions",
      },
    ],
    options: {},
  }),
  ctlCommand({
    path: "ctl router status",
    summary: "Show sessions by node and epoch, and waiting and refused clients",
    examples: [{
      line: "pgraft ctl router status --watch",
      does: "Refresh until Ctrl-C",
    }],
    options: { watch: WATCH_OPTION },
    args: {},
    run: ({ options: { watch } }, session) =>
      printOrWatch(session, watch, () => fetchRouterStatus(session)),
  }),
  ctlCommand({
    path: "ctl router drain",
    summary: "Stop accepting sessions on this node; existing sessions continue",
    about: [
      "Its ports refuse connections until it is resumed or the node restarts, so that clients and " +
      "balancers go to other nodes.",
    ],
    examples: [{
      line: "pgraft ctl router drain",
      does: "Before this machine is serviced",
    }],
    options: {},
    args: {},
    run: (_call, session) => drain(session, "drain"),
  }),
  ctlCommand({
    path: "ctl router resume",
    summary: "Accept sessions on this node again",
    examples: [{
      line: "pgraft ctl router resume",
      does: "When the machine is back",
    }],
    options: {},
    args: {},
    run: (_call, session) => drain(session, "resume"),
  }),
];
