/**
 * The actions on running nodes: switchover, restart, reload, pause and maintenance. Each function returns a
 * `PageAction`, which `core/dialog.js` previews and runs.
 *
 * @module
 */
/** @import { BodyFor, ClusterJson, MemberJson, PageAction } from "./core/types.ts" */
import { call } from "./core/api.js";
import { byId, nodeName } from "./core/format.js";
import { state } from "./core/state.js";
import { describeSwitchoverImpact } from "./impact.js";

const TASK_POLL_MS = 100;
const TASK_TIMEOUT_MS = 120_000;

/**
 * Asks the cluster whether it would accept an operation, as `pgraft ctl --dry-run` does. Rejects if it would not.
 *
 * @param {BodyFor<"POST /v1/dry-run">} body
 */
function checkOperation(body) {
  return call("POST /v1/dry-run", { body });
}

/**
 * Requests a task on a node, and waits until the overview shows its outcome.
 *
 * @param {number} id
 * @param {"restart" | "reload"} kind
 */
async function runTask(id, kind) {
  // The number distinguishes the task from earlier tasks on the same node.
  const accepted = await call(`POST /v1/nodes/:id/${kind}`, { id });
  const taskNumber = accepted.task_number;
  for (let waitedMs = 0; waitedMs < TASK_TIMEOUT_MS; waitedMs += TASK_POLL_MS) {
    const task = byId(state.overview?.cluster.members, id)?.task;
    if (task?.number === taskNumber && task.state === "done") return;
    if (task?.number === taskNumber && task.state === "refused") throw new Error(task.reason);
    await new Promise((resolve) => setTimeout(resolve, TASK_POLL_MS));
  }
  throw new Error(`The ${kind} is still in progress. See the node's details for the result`);
}

/** Returns the current database nodes. They may have changed since the dialog was opened. */
function databaseNodes() {
  return state.overview?.cluster.members.filter(({ kind }) => kind === "database") ?? [];
}

/** @param {number} id */
function isPrimaryNow(id) {
  return state.overview?.cluster.primary?.id === id;
}

/**
 * If the node is the primary, checks the switchover that must come first, and describes its impact.
 *
 * @param {number} id
 */
async function previewSwitchoverFrom(id) {
  if (!isPrimaryNow(id)) return [];
  await checkOperation({ kind: "switchover" });
  return ["This node is the primary, so a switchover is performed first.", ...await describeSwitchoverImpact()];
}

/**
 * @param {readonly MemberJson[]} members
 * @returns {[value: string, label: string][]} The options of a field that selects a database node.
 */
function choicesOf(members) {
  return members.filter(({ kind }) => kind === "database").map(({ id, name }) => [`${id}`, name]);
}

/** Converts a selected option, which is a node ID or a flag, to an argument of `pgraft ctl`. */
function choiceArgument(choice = "") {
  return /^\d+$/.test(choice) ? nodeName(Number(choice)) : choice;
}

/** As in `pgraft ctl switchover`. */
const MIN_WARM_SHARE = 0.8;

/**
 * Whether cache warming applies to a standby, but it is not known to hold the primary's hot pages.
 *
 * @param {MemberJson} standby
 */
function mayBeCold({ warming }) {
  if (!warming) return false;
  return warming.state !== "loaded" || (warming.share ?? 0) < MIN_WARM_SHARE;
}

/**
 * @param {ClusterJson} cluster
 * @param {number} [chosen] The ID of the preselected standby. By default, the cluster picks one.
 * @returns {PageAction}
 */
export function switchoverAction(cluster, chosen) {
  const standbys = cluster.members.filter(({ id }) => id !== cluster.primary?.id);
  return {
    title: "Switch over to another primary",
    verb: "Switch over",
    permission: "operate",
    fields: [{
      name: "target",
      label: "New primary",
      value: `${chosen ?? ""}`,
      options: [["", "Select automatically"], ...choicesOf(standbys)],
    }],
    command: ({ target }) => `pgraft ctl switchover ${choiceArgument(target)}`.trim(),
    async plan({ target }) {
      const to = target ? { target: Number(target) } : {};
      const { nodes } = await checkOperation({ kind: "switchover", ...to });
      // The dry run lists the current primary first. Sending it back ties the request to this preview.
      const [from = 0] = nodes;
      const successor = to.target ? nodeName(to.target) : "The best standby";
      const cold = standbys.filter((standby) => (!to.target || standby.id === to.target) && mayBeCold(standby));
      return {
        effects: [
          `${successor} takes over from ${nodeName(from)}.`,
          ...await describeSwitchoverImpact(to.target),
          ...cold.map(({ name }) =>
            `${name} may have cold caches. If it is promoted now, queries may be slow at first.`
          ),
        ],
        async run() {
          const { primary } = await call("POST /v1/switchover", { body: { ...to, from } });
          return `${nodeName(primary)} is the primary.`;
        },
      };
    },
  };
}

/**
 * Previews the restart of one node. A failed safety check is shown as a warning, and does not block it.
 *
 * @param {number} id
 */
async function planOneRestart(id) {
  const name = nodeName(id);
  const switching = await previewSwitchoverFrom(id);
  const risk = await call("GET /v1/restart", { node: id }).then(
    () => [],
    (error) => [`Restarting now is unsafe: ${error.message}.`],
  );
  return {
    effects: [
      `PostgreSQL restarts on ${name}, and its sessions are terminated unless a router moves them.`,
      ...risk,
      ...switching,
    ],
    async run() {
      await runTask(id, "restart");
      return `${name} was restarted.`;
    },
  };
}

/**
 * Previews a restart of several nodes. The cluster runs it as a job, so the browser need not stay open.
 *
 * @param {BodyFor<"POST /v1/schedule"> & { kind: "restart" }} job
 */
async function planRollingRestart(job) {
  const { nodes } = await checkOperation(job);
  if (nodes.length === 0) return { effects: ["No node has a pending restart."], run: null };

  const effects = [`PostgreSQL restarts on one node at a time: ${nodes.map(nodeName).join(", ")}.`];
  if (nodes.some(isPrimaryNow)) {
    effects.push("The primary switches over before its restart.", ...await describeSwitchoverImpact());
  }
  return {
    effects,
    async run() {
      await call("POST /v1/schedule", { body: job });
      return "Restart started. See Overview for progress.";
    },
  };
}

/**
 * @param {ClusterJson} cluster
 * @param {string} [chosen] A member's ID, `--all` or `--pending`.
 * @returns {PageAction}
 */
export function restartAction(cluster, chosen = "--all") {
  return {
    title: "Restart PostgreSQL",
    verb: "Restart",
    permission: "operate",
    fields: [{
      name: "nodes",
      label: "Nodes",
      value: chosen,
      options: [
        ["--all", "All nodes, one at a time"],
        ["--pending", "Nodes with a pending restart"],
        ...choicesOf(cluster.members),
      ],
    }],
    command: ({ nodes }) => `pgraft ctl restart ${choiceArgument(nodes)}`,
    async plan(values) {
      const selection = values.nodes;
      const isNodeId = Number(selection) > 0;
      if (isNodeId) return await planOneRestart(Number(selection));
      return await planRollingRestart({ kind: "restart", pending: selection === "--pending" });
    },
  };
}

/**
 * @param {ClusterJson} cluster
 * @param {string} [chosen] A member's ID, or `--all`.
 * @returns {PageAction}
 */
export function reloadAction(cluster, chosen = "--all") {
  return {
    title: "Reload PostgreSQL's configuration",
    verb: "Reload",
    permission: "operate",
    fields: [{
      name: "nodes",
      label: "Nodes",
      value: chosen,
      options: [["--all", "All nodes"], ...choicesOf(cluster.members)],
    }],
    command: ({ nodes }) => `pgraft ctl config reload ${choiceArgument(nodes)}`,
    plan({ nodes }) {
      const members = databaseNodes().filter(({ id }) => nodes === "--all" || `${id}` === nodes);
      const names = members.map(({ name }) => name).join(", ");
      return {
        effects: [
          `PostgreSQL reloads its configuration files on ${names}.`,
          "Sessions and writes are not interrupted.",
        ],
        async run() {
          for (const { id } of members) await runTask(id, "reload");
          return `Reloaded: ${names}.`;
        },
      };
    },
  };
}

/**
 * @param {"pause" | "resume"} subcommand
 * @returns {PageAction}
 */
export function pauseAction(subcommand) {
  const pauses = subcommand === "pause";
  const effects = pauses
    ? [
      "A failed primary is not replaced until you resume, and the synchronous standbys do not change.",
      "Clients are not affected, and a switchover still works.",
    ]
    : ["Automatic failover is enabled again. If the primary is down, a failover starts immediately."];
  return {
    title: pauses ? "Pause failover" : "Resume failover",
    verb: pauses ? "Pause" : "Resume",
    permission: "operate",
    command: () => `pgraft ctl failover ${subcommand}`,
    plan: () => ({ effects, run: () => call(`POST /v1/${subcommand}`).then(() => `Failover is ${subcommand}d.`) }),
  };
}

const BEGIN_MAINTENANCE = {
  verb: "Start maintenance",
  argument: "on",
  effect: "receives no new clients and will not be promoted. It continues to replicate and acknowledge commits.",
  outcome: "is in maintenance.",
};
const END_MAINTENANCE = {
  verb: "End maintenance",
  argument: "off",
  effect: "receives clients again and can be promoted.",
  outcome: "is back in service.",
};

/**
 * @param {MemberJson} member
 * @returns {PageAction} The action that ends the member's maintenance, or else begins it.
 */
export function maintenanceAction({ id, name, maintenance }) {
  const { verb, argument, effect, outcome } = maintenance ? END_MAINTENANCE : BEGIN_MAINTENANCE;
  return {
    title: `${verb} on ${name}`,
    verb,
    permission: "operate",
    command: () => `pgraft ctl node maintenance ${name} ${argument}`,
    async plan() {
      const switching = maintenance ? [] : await previewSwitchoverFrom(id);
      return {
        effects: [`${name} ${effect}`, ...switching],
        async run() {
          await call("PUT /v1/nodes/:id/maintenance", { id, body: { maintenance: !maintenance } });
          return `${name} ${outcome}`;
        },
      };
    },
  };
}
