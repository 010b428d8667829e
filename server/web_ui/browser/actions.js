/**
 * The actions on the cluster and its nodes: switchover, restart, reload, pause, maintenance, and adding or replacing a
 * node. Each function returns a `PageAction`, which `core/dialog.js` previews and runs.
 *
 * @module
 */
/** @import { BodyFor, ClusterJson, MemberJson, PageAction } from "./core/types.ts" */
import { call } from "./core/api.js";
import { byId, countText, durationText, nodeName, shellQuote, sizeText } from "./core/format.js";
import { state } from "./core/state.js";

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

/** Describes which client sessions would survive a change of primary. */
export async function describeSessionImpact() {
  const { movable, ending, missing } = await call("POST /v1/router/survey");
  const count = ending.reduce((sum, group) => sum + group.count, 0);
  return [
    `Of the routers' sessions on the primary, ${movable} would move and ${count} would end. Sessions that bypass the routers end.`,
    ...ending.map((group) => `${group.count} × a session that ${group.text}.`),
    ...missing.map(({ why }) => `Not counted: ${why}.`),
  ];
}

/** Describes the impact of a switchover: the expected downtime, terminated sessions, and lost unlogged tables. */
async function describeSwitchoverImpact() {
  const [sessions, risks, { history }] = await Promise.all([
    describeSessionImpact(),
    // A failure to examine the databases is shown as a caveat, and does not prevent the switchover.
    call("GET /v1/router/risks").catch((error) => ({
      unlogged: [],
      obstacles: [],
      unexamined: [{ database: "The primary", why: error.message }],
      next: null,
    })),
    call("GET /v1/failover/history"),
  ]);
  const downtimeMs = history.find(({ kind }) => kind === "switchover")?.gap_ms ?? null;
  const effects = [
    downtimeMs === null
      ? "Writes pause briefly, and no commit is lost."
      : `Writes pause; last time for about ${durationText(downtimeMs)}. No commit is lost.`,
    ...sessions,
  ];
  if (risks.next !== null) {
    effects.push(`The databases from ${risks.next} on were not examined; see pgraft ctl switchover --dry-run.`);
  }
  for (const { database, relation, bytes } of risks.unlogged) {
    effects.push(`The unlogged relation ${relation} in ${database} is emptied: ${sizeText(bytes)}.`);
  }
  for (const { database, why } of risks.unexamined) {
    effects.push(`${database} was not examined for unlogged relations: ${why}.`);
  }
  return effects;
}

/**
 * Requests a task on a node, and waits until the overview shows its outcome.
 *
 * @param {number} id
 * @param {"restart" | "reload"} kind
 */
async function runTask(id, kind) {
  const { order: number } = await call(`POST /v1/nodes/:id/${kind}`, { id });
  for (let waitedMs = 0; waitedMs < TASK_TIMEOUT_MS; waitedMs += TASK_POLL_MS) {
    const { order } = byId(state.overview?.cluster.members, id) ?? {};
    if (order?.number === number && order.state === "done") return;
    if (order?.number === number && order.state === "refused") throw new Error(order.why);
    await new Promise((resolve) => setTimeout(resolve, TASK_POLL_MS));
  }
  throw new Error(`The ${kind} has not ended yet; the node's page shows its outcome`);
}

/** Returns the current database nodes. They may have changed since the dialog was opened. */
function databaseNodes() {
  return state.overview?.cluster.members.filter(({ kind }) => kind === "data") ?? [];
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
async function switchoverFirst(id) {
  if (!isPrimaryNow(id)) return [];
  await checkOperation({ kind: "switchover" });
  return ["It is the primary, so it switches over first.", ...await describeSwitchoverImpact()];
}

/**
 * @param {readonly MemberJson[]} members
 * @returns {[value: string, label: string][]} The options of a field that selects a database node.
 */
function choicesOf(members) {
  return members.filter(({ kind }) => kind === "data").map(({ id, name }) => [`${id}`, name]);
}

/** Converts a selected option, which is a node ID or a flag, to an argument of `pgraft ctl`. */
function namedChoice(choice = "") {
  return /^\d+$/.test(choice) ? nodeName(Number(choice)) : choice;
}

/**
 * @param {ClusterJson} cluster
 * @param {number} [chosen]
 * @returns {PageAction}
 */
export function switchoverAction(cluster, chosen) {
  const standbys = cluster.members.filter(({ id }) => id !== cluster.primary?.id);
  return {
    title: "Switch over to another primary",
    verb: "Switch over",
    right: "operate",
    fields: [{
      name: "target",
      label: "New primary",
      value: `${chosen ?? ""}`,
      options: [["", "The best standby"], ...choicesOf(standbys)],
    }],
    command: ({ target }) => `pgraft ctl switchover ${namedChoice(target)}`.trim(),
    async plan({ target }) {
      const to = target ? { target: Number(target) } : {};
      const { nodes: [from = 0] } = await checkOperation({ kind: "switchover", ...to });
      const successor = to.target ? nodeName(to.target) : "The best standby";
      return {
        effects: [`${successor} takes over from ${nodeName(from)}.`, ...await describeSwitchoverImpact()],
        async run() {
          const { primary } = await call("POST /v1/switchover", { body: { ...to, from } });
          return `${nodeName(primary)} is the primary.`;
        },
      };
    },
  };
}

/** @param {number} id */
async function planOneRestart(id) {
  const name = nodeName(id);
  const switching = await switchoverFirst(id);
  const risk = await call("GET /v1/restart", { node: id }).then(
    () => [],
    (error) => [`Now is a bad time: ${error.message}.`],
  );
  return {
    effects: [
      `PostgreSQL restarts on ${name}, and its sessions end unless a router moves them.`,
      ...risk,
      ...switching,
    ],
    async run() {
      await runTask(id, "restart");
      return `${name} is restarted.`;
    },
  };
}

/** @param {BodyFor<"POST /v1/schedule"> & { kind: "restart" }} job */
async function planRollingRestart(job) {
  const { nodes } = await checkOperation(job);
  if (nodes.length === 0) return { effects: ["No node waits for a restart."], run: null };

  const effects = [`PostgreSQL restarts on one node at a time: ${nodes.map(nodeName).join(", ")}.`];
  if (nodes.some(isPrimaryNow)) {
    effects.push("The primary switches over before its restart.", ...await describeSwitchoverImpact());
  }
  return {
    effects,
    async run() {
      await call("POST /v1/schedule", { body: job });
      return "The restart has begun. The overview shows how far it is.";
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
    right: "operate",
    fields: [{
      name: "nodes",
      label: "Where",
      value: chosen,
      options: [
        ["--all", "All nodes, one at a time"],
        ["--pending", "The nodes whose settings wait for it"],
        ...choicesOf(cluster.members),
      ],
    }],
    command: ({ nodes }) => `pgraft ctl restart ${namedChoice(nodes)}`,
    async plan({ nodes: selection }) {
      if (Number(selection) > 0) return await planOneRestart(Number(selection));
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
    right: "operate",
    fields: [{
      name: "nodes",
      label: "Where",
      value: chosen,
      options: [["--all", "All nodes"], ...choicesOf(cluster.members)],
    }],
    command: ({ nodes }) => `pgraft ctl config reload ${namedChoice(nodes)}`,
    plan({ nodes }) {
      const members = databaseNodes().filter(({ id }) => nodes === "--all" || `${id}` === nodes);
      const names = members.map(({ name }) => name).join(", ");
      return {
        effects: [`PostgreSQL reads its files again on ${names}.`, "No session ends, and no write waits."],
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
      "A primary that is lost is not replaced until you resume, and commits keep waiting for the same standbys.",
      "Clients notice nothing, and a switchover still works.",
    ]
    : ["A primary that is lost is replaced again, at once if it is lost now."];
  return {
    title: pauses ? "Pause failover" : "Resume failover",
    verb: pauses ? "Pause" : "Resume",
    right: "operate",
    command: () => `pgraft ctl ${subcommand}`,
    plan: () => ({ effects, run: () => call(`POST /v1/${subcommand}`).then(() => `Failover is ${subcommand}d.`) }),
  };
}

/**
 * @param {MemberJson} member
 * @returns {PageAction}
 */
export function maintenanceAction({ id, name, maintenance: isEnding }) {
  return {
    title: `${isEnding ? "End" : "Begin"} maintenance of ${name}`,
    verb: `${isEnding ? "End" : "Begin"} maintenance`,
    right: "operate",
    command: () => `pgraft ctl nodes maintenance ${name} ${isEnding ? "off" : "on"}`,
    async plan() {
      const switching = isEnding ? [] : await switchoverFirst(id);
      return {
        effects: [
          isEnding
            ? `${name} gets clients again, and may be promoted.`
            : `${name} gets no new clients, and is never promoted. It still streams and confirms commits.`,
          ...switching,
        ],
        async run() {
          await call("PUT /v1/nodes/:id/maintenance", { id, body: { maintenance: !isEnding } });
          return `${name} ${isEnding ? "serves again" : "is in maintenance"}.`;
        },
      };
    },
  };
}

/**
 * @param {ClusterJson} cluster
 * @returns {PageAction}
 */
export function addNodeAction({ members, layout }) {
  const voters = members.filter(({ raft }) => raft !== "learner").length + 1;
  const quorum = Math.floor(voters / 2) + 1;
  const spare = voters - quorum;
  return {
    title: "Add a node",
    verb: "Make a join token",
    right: "administer",
    command: () => "pgraft ctl join-token",
    plan() {
      const effects = [
        "You get a command for the new machine. It works once, for an hour, and its bearer gets a copy of all data.",
        "The new node clones the database, which reads all of it on a member. Writes go on.",
        `Of then ${countText(voters, "voter")}, ${spare} may fail.`,
      ];
      if (layout) {
        effects.push("Add --node-zone NAME or --node-site NAME to the command, to say where the new machine is.");
      }
      for (const { id, answers } of state.overview?.members ?? []) {
        if (!answers) effects.push(`${nodeName(id)} does not answer. If it is lost for good, replace it instead.`);
      }
      return { effects, run: () => createJoinCommand("") };
    },
  };
}

/**
 * Creates a join token, and returns the command that uses it.
 *
 * @param {string} flags
 */
async function createJoinCommand(flags) {
  const { token } = await call("POST /v1/join-tokens");
  return {
    text: "Install pgraft on the new machine, and run this there:",
    command: `sudo pgraft init --join ${token}${flags}`,
  };
}

/**
 * Returns the command that deletes a containerized node's volume, or null for another node. A container that starts
 * with an empty volume replaces its former self, and needs no token.
 *
 * @param {number} id
 * @param {string} name Quoted for the shell.
 */
function volumeResetCommand(id, name) {
  switch (byId(state.overview?.members, id)?.runs) {
    case "container":
      return `docker compose rm -sf ${name} && docker volume rm PROJECT_${name} && docker compose up -d ${name}`;
    case "kubernetes":
      return `kubectl delete pvc/data-${name} pod/${name}`;
    default:
      return null;
  }
}

/**
 * @param {MemberJson} member
 * @returns {PageAction}
 */
export function replaceAction({ id, name }) {
  const quotedName = shellQuote(name);
  const resetCommand = volumeResetCommand(id, quotedName);
  return {
    title: `Replace ${name}`,
    verb: "Make a join token",
    right: "administer",
    command: () => resetCommand ?? "pgraft ctl join-token",
    plan: () => ({
      effects: [
        `Do this only if ${name} is lost for good. If it can start again, it catches up by itself.`,
        resetCommand
          ? `The command below deletes the volume of ${name}, which then copies the database anew. Writes go on.`
          : `You get a command for the new machine. It works once, for an hour. That machine takes the name and the place of ${name}, and copies the database. Writes go on.`,
      ],
      run: resetCommand ? null : () => createJoinCommand(` --replace ${quotedName}`),
    }),
  };
}
