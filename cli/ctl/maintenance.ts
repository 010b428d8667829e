import { MAINTENANCE_RESPONSE } from "../../server/schemas/mod.ts";
import type { CliCommand } from "../command.ts";
import { EXIT } from "../exit_codes.ts";
import { requiredArgument } from "../options.ts";
import { choiceType } from "../text_types.ts";
import {
  checkAction,
  CONFIRM_OPTIONS,
  type ConfirmFlags,
  mayProceed,
} from "./confirmation.ts";
import {
  fetchDataMember,
  followMember,
  isMemberServing,
} from "./member_tasks.ts";
import { NODE_TYPE } from "./node_names.ts";
import { waitTimeoutOption } from "./progress.ts";
import { ctlCommand, type CtlSession, printSuccess } from "./session.ts";

const OPTIONS = { ...CONFIRM_OPTIONS, timeout: waitTimeoutOption(5) };
const NODE = requiredArgument(NODE_TYPE, "The node's ID or name");
const SWITCHES_OVER =
  "It is the primary: its sessions end, and a standby takes over first.";

async function setMaintenance(
  session: CtlSession,
  { yes, dryRun }: ConfirmFlags,
  node: number,
  maintenance: boolean,
): Promise<number> {
  const { role } = await fetchDataMember(session, node);
  const switches = maintenance && role === "primary";
  if (dryRun && switches) await checkAction(session, { kind: "switchover" });
  const lines = [
    `Node ${node} gets ${maintenance ? "no new clients" : "clients again"}.`,
    ...switches ? [SWITCHES_OVER] : [],
  ];
  if (!await mayProceed(session, { yes: yes || !switches, dryRun }, lines)) {
    return EXIT.ok;
  }
  const answer = await session.client.call(MAINTENANCE_RESPONSE, {
    method: "PUT",
    path: `/v1/nodes/${node}/maintenance`,
    body: { maintenance },
    isIdempotent: true,
    isLong: true,
  });
  if (!maintenance) await followMember(session, node, isMemberServing);
  await printSuccess(
    session,
    answer,
    `Node ${node} ${maintenance ? "is in maintenance" : "serves again"}`,
  );
  return EXIT.ok;
}

const MAINTENANCE: CliCommand = ctlCommand({
  path: "ctl maintenance",
  summary: "Turn a node's maintenance mode on or off",
  about: [
    "A node in maintenance gets no clients from the routers and is never promoted. It still streams and " +
    "confirms commits. A primary switches over first.",
  ],
  examples: [
    { line: "pgraft ctl maintenance 2 on", does: "Before work on node 2" },
    { line: "pgraft ctl maintenance 2 off", does: "After the work" },
  ],
  options: OPTIONS,
  args: {
    node: NODE,
    state: requiredArgument(choiceType("STATE", ["on", "off"]), "on or off"),
  },
  run: ({ options, args: { node, state } }, session) =>
    setMaintenance(session, options, node, state === "on"),
});

const MAINTENANCE_ON: CliCommand = ctlCommand({
  path: "ctl nodes maintenance-on",
  aliases: ["ctl enable-maintenance"],
  summary: "The same as pgraft ctl maintenance NODE on",
  examples: [{
    line: "pgraft ctl nodes maintenance-on 2",
    does: "Before work on node 2",
  }],
  options: OPTIONS,
  args: { node: NODE },
  run: ({ options, args }, session) =>
    setMaintenance(session, options, args.node, true),
});

const STOP: CliCommand = ctlCommand({
  path: "ctl stop",
  aliases: ["ctl cluster stop", "ctl nodes stop"],
  summary: "Stop PostgreSQL on a node, and keep it stopped",
  about: [
    "pgraft keeps running there and still votes. The node is in maintenance until pgraft ctl start, also after a reboot. " +
    "Meanwhile it counts as lost: of three nodes, the others can't fail over until you start it. " +
    "It is refused unless all other members serve, and writes go on without this one. To stop pgraft itself, use your service manager or pgraft stop.",
  ],
  examples: [{
    line: "pgraft ctl stop 2",
    does: "Before work on node 2's data disk",
  }],
  options: OPTIONS,
  args: { node: NODE },
  run: async ({ options, args: { node } }, session) => {
    await checkAction(session, { kind: "stop", node });
    const { role } = await fetchDataMember(session, node);
    const lines = [
      `PostgreSQL stops on node ${node}, so the cluster survives one failure less.`,
      ...role === "primary" ? [SWITCHES_OVER] : [],
    ];
    if (!await mayProceed(session, options, lines)) return EXIT.ok;
    const answer = await session.client.call(MAINTENANCE_RESPONSE, {
      method: "POST",
      path: `/v1/nodes/${node}/stop`,
      body: {},
      isIdempotent: false,
      checkCommand: "pgraft ctl status",
    });
    // A member whose agent is silent is listed as stopped too, so wait for the agent's own word.
    await followMember(
      session,
      node,
      ({ trouble }) => /^Stopped by an operator/.test(trouble ?? ""),
    );
    await printSuccess(
      session,
      answer,
      `PostgreSQL is stopped on node ${node} until pgraft ctl start ${node}`,
    );
    return EXIT.ok;
  },
});

const START: CliCommand = ctlCommand({
  path: "ctl start",
  aliases: [
    "ctl cluster start",
    "ctl nodes start",
    "ctl nodes maintenance-off",
    "ctl disable-maintenance",
  ],
  summary:
    "End a node's maintenance, and start its PostgreSQL if it was stopped",
  examples: [{ line: "pgraft ctl start 2", does: "After pgraft ctl stop 2" }],
  options: OPTIONS,
  args: { node: NODE },
  run: ({ options, args }, session) =>
    setMaintenance(session, options, args.node, false),
});

/** The commands that take a node out of service and back. */
export const MAINTENANCE_COMMANDS: readonly CliCommand[] = [
  MAINTENANCE,
  MAINTENANCE_ON,
  STOP,
  START,
];
