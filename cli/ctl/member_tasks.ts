import { pollUntil, systemClock } from "../../base/mod.ts";
import {
  CLUSTER_RESPONSE,
  MAINTENANCE_RESPONSE,
  MEMBER_TASK_RESPONSE,
  type MemberJson,
  RESTART_CHECK_RESPONSE,
} from "../../server/schemas/mod.ts";
import type { CliCommand } from "../command.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import {
  flagOption,
  optionalArgument,
  type OptionSpec,
  optionWithDefault,
  requiredArgument,
} from "../options.ts";
import { escapeLine } from "../style.ts";
import { choiceType, secondsType } from "../text_types.ts";
import { confirmAction, YES_OPTION } from "./confirmation.ts";
import { NODE_TYPE } from "./node_names.ts";
import { formatMemberState } from "./postgres.ts";
import {
  ctlCommand,
  type CtlSession,
  printNote,
  printSuccess,
} from "./session.ts";
import { formatCell } from "./table.ts";

const POLL_MS = 200;
const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
const WORK_TIMEOUT_MS = 300_000;
/** How long standbys may take to see the new primary's lower limits. */
const LOWER_TIMEOUT_MS = 30_000;
const COPY_TIMEOUT_MS = 6 * HOUR_MS;

function timeout(timeoutMs: number, words: string): OptionSpec<number> {
  return optionWithDefault(secondsType("TIME", 1, DAY_MS), timeoutMs, {
    short: "t",
    help: "How long to wait for the node",
    fallback: `default ${words}`,
  });
}

async function readMembers({ client }: CtlSession): Promise<MemberJson[]> {
  const cluster = await client.get(CLUSTER_RESPONSE, "/v1/cluster");
  return cluster.members.filter((one) => one.kind === "data");
}

function isPrimary(member: MemberJson): boolean {
  return member.role === "primary";
}

interface TaskRequest {
  readonly kind: "restart" | "reload" | "reinit" | "password";
  readonly inPlace: boolean;
}

/** Requests a task, and waits until the node has finished it and is back in service. */
async function runTask(
  session: CtlSession,
  node: number,
  { kind, inPlace }: TaskRequest,
): Promise<void> {
  const answer = await session.client.call(MEMBER_TASK_RESPONSE, {
    method: "POST",
    path: `/v1/nodes/${node}/${kind}`,
    body: inPlace ? { in_place: true } : {},
    isIdempotent: false,
    isLong: true,
    checkCommand: "pgraft ctl status",
  });
  const { order } = answer;
  const member = await waitForTask(session, node, order);
  if (kind === "restart") refuseFormerSettings(member);
}

/** Stops a rolling restart if the server fell back to its previous settings: the other nodes would fail too. */
function refuseFormerSettings(member: MemberJson): void {
  const fault = member.config?.fault ?? null;
  if (fault === null) return;
  throw new CommandFailure(
    escapeLine(
      `Node ${member.id} runs with its former settings: ${fault}`,
    ),
    EXIT.failure,
    [
      "No further node was restarted",
      "pgraft ctl config history and rollback lead back to settings that work",
    ],
  );
}

async function waitForTask(
  session: CtlSession,
  node: number,
  order: number,
): Promise<MemberJson> {
  const { signal, timeoutMs } = session;
  let lastPrinted = "";
  const done = await pollUntil(async () => {
    const member = (await readMembers(session)).find((one) => one.id === node);
    const state = member ? formatMemberState(member) : "";
    // Print one line per 10 % of a clone.
    const step = state.replace(/\d %$/, "");
    if (step !== lastPrinted) {
      await printNote(session, `Node ${node}: ${state}`);
    }
    lastPrinted = step;
    return member && isDone(member, order) ? member : null;
  }, { clock: systemClock(), timeoutMs, everyMs: POLL_MS, signal });
  if (done) return done;
  throw signal.aborted
    ? new CommandFailure("Interrupted; the node goes on", EXIT.interrupted)
    : new CommandFailure(
      `Node ${node} has not finished in time; it goes on`,
      EXIT.unknown,
      ["pgraft ctl status shows how far it is"],
    );
}

/** Checks whether a node has finished the task and is back in service. */
function isDone(member: MemberJson, order: number): boolean {
  const asked = member.order;
  const { id } = member;
  if (asked?.number !== order) {
    throw new CommandFailure(
      `Node ${id} was asked for something else meanwhile`,
      EXIT.failure,
    );
  }
  if (asked.state === "refused") {
    throw new CommandFailure(
      escapeLine(`Node ${id} refuses: ${formatCell(asked.why)}`),
      EXIT.failure,
    );
  }
  const { state } = member;
  return asked.state === "done" &&
    (state === "streaming" || state === "running" && isPrimary(member));
}

function waitsFor(
  what: "pending_restart" | "pending_primary",
  member: MemberJson,
): boolean {
  return (member.config?.[what] ?? []).length > 0;
}

async function readPendingRestarts(session: CtlSession): Promise<number[]> {
  const members = await readMembers(session);
  return standbysFirst(
    members.filter((one) => waitsFor("pending_restart", one)),
  );
}

/** Sorts standbys first, so that the primary switches over to a standby that was already restarted. */
function standbysFirst(members: readonly MemberJson[]): number[] {
  return members.toSorted((a, b) => Number(isPrimary(a)) - Number(isPrimary(b)))
    .map(({ id }) => id);
}

async function runOnNodes(
  session: CtlSession,
  nodes: readonly number[],
  task: TaskRequest,
): Promise<number> {
  for (const node of nodes) await runTask(session, node, task);
  return await printFinished(session, nodes, task);
}

/**
 * A standby can lower a limit such as max_connections only after the primary has. So standbys restart again after the
 * primary. A standby with no other pending change restarts only then.
 */
async function restartPending(
  session: CtlSession,
  task: TaskRequest,
): Promise<number> {
  const done: number[] = [];
  const members = await readMembers(session);
  const lowers = members.some((one) => waitsFor("pending_primary", one));
  for (const node of await readPendingRestarts(session)) {
    await runTask(session, node, task);
    done.push(node);
  }
  if (!lowers) return await printFinished(session, done, task);
  await waitForLowerLimits(session);
  for (const node of await readPendingRestarts(session)) {
    await runTask(session, node, task);
    done.push(node);
  }
  return await printFinished(session, [...new Set(done)], task);
}

async function waitForLowerLimits(session: CtlSession): Promise<void> {
  const { signal } = session;
  const isLowered = await pollUntil(async () => {
    const members = await readMembers(session);
    return members.some((one) => waitsFor("pending_primary", one))
      ? null
      : true;
  }, {
    clock: systemClock(),
    timeoutMs: LOWER_TIMEOUT_MS,
    everyMs: POLL_MS,
    signal,
  });
  if (isLowered) return;
  throw signal.aborted
    ? new CommandFailure("Interrupted; nothing is half done", EXIT.interrupted)
    : new CommandFailure(
      "The primary has not lowered its limits, so the standbys cannot lower theirs",
      EXIT.failure,
      ["pgraft ctl config show lists the parameters, and any that were refused"],
    );
}

async function printFinished(
  session: CtlSession,
  done: readonly number[],
  task: TaskRequest,
): Promise<number> {
  const words = DONE_MESSAGES[task.kind];
  const text = done.length === 0
    ? "No node waits for a restart"
    : done.map((node) => `Node ${node} ${words}`).join("\n");
  await printSuccess(session, { nodes: done }, text);
  return EXIT.ok;
}

const DONE_MESSAGES: Readonly<Record<TaskRequest["kind"], string>> = {
  restart: "is restarted",
  reload: "has read its configuration again",
  reinit: "has a new copy of the data",
  password: "has another password for replication",
};

function exactlyOne(given: readonly boolean[], words: string): void {
  if (given.filter((one) => one).length === 1) return;
  throw new CommandFailure(`Give one of ${words}`, EXIT.usage);
}

/** Checks whether a node can be restarted now. If not, the call throws with the reason. */
async function checkRestart(
  session: CtlSession,
  node: number | null,
): Promise<number> {
  const answer = await session.client.get(
    RESTART_CHECK_RESPONSE,
    `/v1/restart${node === null ? "" : `?node=${node}`}`,
  );
  const name = node === null ? "A node" : `Node ${node}`;
  await printSuccess(session, answer, `${name} may be restarted`);
  return EXIT.ok;
}

const RESTART: CliCommand = ctlCommand({
  path: "ctl restart",
  summary:
    "Restart PostgreSQL on a node, or on all of them one after the other",
  about: [
    "A primary switches over first, so writes pause only briefly. With --all and --pending the nodes restart " +
    "one at a time, standbys first. A standby can lower a limit such as max_connections only after the " +
    "primary has, so --pending may restart it again.",
    "--check restarts nothing. It prints the reason and exits with 1 if another node is down, an operation is " +
    "in progress, or too few nodes would remain. Run it before each node of a manual restart or upgrade.",
  ],
  examples: [
    { line: "pgraft ctl restart 2", does: "Restart PostgreSQL on node 2" },
    {
      line: "pgraft ctl restart --pending",
      does: "Apply changed parameters that need a restart",
    },
    {
      line: "pgraft ctl restart --check 2",
      does: "Check whether node 2 may be restarted now",
    },
  ],
  options: {
    all: flagOption({ help: "Every node with PostgreSQL" }),
    pending: flagOption({ help: "Every node with a pending restart" }),
    check: flagOption({
      help:
        "Only check whether NODE (by default any node) may be restarted now",
    }),
    inPlace: flagOption({
      help:
        "Restart a primary without a switchover; writes wait until a primary is open",
    }),
    timeout: timeout(WORK_TIMEOUT_MS, "5min per node"),
  },
  args: { node: optionalArgument(NODE_TYPE, "The node's ID or name") },
  run: async ({ options, args: { node } }, session) => {
    const { all, pending, inPlace, check } = options;
    if (check && (all || pending || inPlace)) {
      throw new CommandFailure("--check goes with NODE alone", EXIT.usage);
    }
    if (check) return await checkRestart(session, node);
    exactlyOne([node !== null, all, pending], "NODE, --all and --pending");
    const task: TaskRequest = { kind: "restart", inPlace };
    if (pending) return await restartPending(session, task);
    const nodes = node !== null
      ? [node]
      : standbysFirst(await readMembers(session));
    return await runOnNodes(session, nodes, task);
  },
});

const RELOAD: CliCommand = ctlCommand({
  path: "ctl reload",
  summary: "Reload PostgreSQL's configuration on a node",
  examples: [{ line: "pgraft ctl reload --all", does: "Reload every node" }],
  options: { all: flagOption({ help: "Every node with PostgreSQL" }) },
  args: { node: optionalArgument(NODE_TYPE, "The node's ID or name") },
  run: async ({ options: { all }, args: { node } }, session) => {
    exactlyOne([node !== null, all], "NODE and --all");
    const nodes = node !== null
      ? [node]
      : standbysFirst(await readMembers(session));
    return await runOnNodes(session, nodes, { kind: "reload", inPlace: false });
  },
});

const PASSWORD: CliCommand = ctlCommand({
  path: "ctl password",
  summary: "Give a node another password for replication",
  about: [
    "The node generates the password and does not reveal it. Replication connections with the old password " +
    "are closed, and the node reconnects at once. No write is lost; commits may wait briefly.",
  ],
  examples: [{
    line: "pgraft ctl password --all",
    does: "Every node, one after the other",
  }],
  options: { all: flagOption({ help: "Every node with PostgreSQL" }) },
  args: { node: optionalArgument(NODE_TYPE, "The node's ID or name") },
  run: async ({ options: { all }, args: { node } }, session) => {
    exactlyOne([node !== null, all], "NODE and --all");
    const nodes = node !== null
      ? [node]
      : standbysFirst(await readMembers(session));
    return await runOnNodes(session, nodes, {
      kind: "password",
      inPlace: false,
    });
  },
});

const REINIT: CliCommand = ctlCommand({
  path: "ctl reinit",
  summary: "Replace a standby's data with a new clone",
  about: [
    "The standby keeps its old data until the new copy streams. If commits depend on this standby, it first " +
    "waits until other standbys confirm them.",
  ],
  examples: [{ line: "pgraft ctl reinit 3 --yes", does: "Clone node 3 again" }],
  options: { yes: YES_OPTION, timeout: timeout(COPY_TIMEOUT_MS, "6h") },
  args: { node: requiredArgument(NODE_TYPE, "The node's ID or name") },
  run: async ({ options: { yes }, args: { node } }, session) => {
    const lines = [
      `The data of node ${node} is replaced by a copy of the primary's.`,
    ];
    await confirmAction(session, { lines, yes });
    return await runOnNodes(session, [node], {
      kind: "reinit",
      inPlace: false,
    });
  },
});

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
  options: { timeout: timeout(WORK_TIMEOUT_MS, "5min") },
  args: {
    node: requiredArgument(NODE_TYPE, "The node's ID or name"),
    state: requiredArgument(choiceType("STATE", ["on", "off"]), "on or off"),
  },
  run: async ({ args: { node, state } }, session) => {
    const maintenance = state === "on";
    const answer = await session.client.call(MAINTENANCE_RESPONSE, {
      method: "PUT",
      path: `/v1/nodes/${node}/maintenance`,
      body: { maintenance },
      // The request is idempotent.
      isIdempotent: true,
      isLong: true,
    });
    const text = maintenance
      ? `Node ${node} is in maintenance`
      : `Node ${node} serves again`;
    await printSuccess(session, answer, text);
    return EXIT.ok;
  },
});

/** The commands that run a task on a node's PostgreSQL. */
export const MEMBER_TASK_COMMANDS: readonly CliCommand[] = [
  RESTART,
  RELOAD,
  PASSWORD,
  REINIT,
  MAINTENANCE,
];
