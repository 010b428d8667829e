/** @import { ClusterJson, DRY_RUN_RESPONSE, JOIN_TOKEN_RESPONSE, JsonOf, MemberJson, MOVE_RISKS_RESPONSE, NewPrimaryJson, PageAction, PageApp, SURVEY_RESPONSE, ViewAnswers } from "./types.ts" */
import { countText, nodeName, sizeText, spanText } from "./format.js";

const TASK_POLL_MS = 100;
const TASK_TIMEOUT_MS = 120_000;

/**
 * The dry run of `pgraft ctl`.
 *
 * @param {PageApp} app
 * @param {object} job
 * @returns {Promise<JsonOf<typeof DRY_RUN_RESPONSE>>}
 */
function check(app, job) {
  return app.call("POST", "/v1/dry-run", job);
}

/**
 * What moving the primary costs, by this cluster's own sessions and history.
 *
 * @param {PageApp} app
 */
async function switchoverCost(app) {
  /** @type {[JsonOf<typeof SURVEY_RESPONSE>, JsonOf<typeof MOVE_RISKS_RESPONSE>, ViewAnswers["history"]]} */
  const [{ movable, ending, missing }, risks, { history }] = await Promise.all([
    app.call("POST", "/v1/router/survey", {}),
    app.call("GET", "/v1/router/risks").catch((error) => ({
      unlogged: [],
      obstacles: [],
      unexamined: [{ database: "The primary", why: error.message }],
      next: null,
    })),
    app.call("GET", "/v1/failover/history"),
  ]);
  const gapMs = history.find(({ kind }) => kind === "switchover")?.gap_ms ??
    null;
  const count = ending.reduce((sum, one) => sum + one.count, 0);
  return [
    gapMs === null
      ? "Writes pause briefly, and no commit is lost."
      : `Writes pause; last time for at most ${
        spanText(gapMs)
      }. No commit is lost.`,
    `Of the routers' sessions on the primary, ${movable} would move and ${count} would end. Sessions that bypass the routers end.`,
    ...ending.map((one) => `${one.count} × a session that ${one.text}.`),
    ...missing.map(({ why }) => `Not counted: ${why}.`),
    ...risks.next === null ? [] : [
      `The databases from ${risks.next} on were not examined; see pgraft ctl switchover --dry-run.`,
    ],
    ...risks.unlogged.map(({ database, relation, bytes }) =>
      `The unlogged relation ${relation} in ${database} is emptied: ${
        sizeText(bytes)
      }.`
    ),
    ...risks.unexamined.map(({ database, why }) =>
      `${database} was not examined for unlogged relations: ${why}.`
    ),
  ];
}

/**
 * Gives a member a task, and waits until the cluster's state has its outcome.
 *
 * @param {PageApp} app
 * @param {number} id
 * @param {"restart" | "reload"} kind
 */
async function runTask(app, id, kind) {
  /** @type {{ order: number }} */
  const { order: number } = await app.call(
    "POST",
    `/v1/nodes/${id}/${kind}`,
    {},
  );
  for (let waitedMs = 0; waitedMs < TASK_TIMEOUT_MS; waitedMs += TASK_POLL_MS) {
    const { order } = app.state.overview?.cluster.members.find((one) =>
      one.id === id
    ) ?? {};
    if (order?.number === number && order.state === "done") return;
    if (order?.number === number && order.state === "refused") {
      throw new Error(
        order.why,
      );
    }
    await new Promise((resolve) => setTimeout(resolve, TASK_POLL_MS));
  }
  throw new Error(
    `The ${kind} has not ended yet; the node's page shows its outcome`,
  );
}

/**
 * The members as they are now. A dialog may have been open for long.
 *
 * @param {PageApp} app
 */
function dataMembers({ state }) {
  return state.overview?.cluster.members.filter(({ kind }) =>
    kind === "data"
  ) ?? [];
}

/**
 * @param {PageApp} app
 * @param {number} id
 */
function isPrimaryNow({ state }, id) {
  return state.overview?.cluster.primary?.id === id;
}

/**
 * Checks the switchover that comes first if a member is the primary, and says what it costs.
 *
 * @param {PageApp} app
 * @param {number} id
 */
async function switchoverFirst(app, id) {
  if (!isPrimaryNow(app, id)) return [];
  await check(app, { kind: "switchover" });
  return [
    "It is the primary, so it switches over first.",
    ...await switchoverCost(app),
  ];
}

/**
 * @param {readonly MemberJson[]} members
 * @returns {[string, string][]}
 */
function choicesOf(members) {
  return members.filter(({ kind }) => kind === "data").map((
    { id, name },
  ) => [`${id}`, name]);
}

/**
 * @param {ClusterJson} cluster
 * @param {number} [chosen]
 * @returns {PageAction}
 */
export function switchoverAction(cluster, chosen) {
  const standbys = cluster.members.filter(({ id }) =>
    id !== cluster.primary?.id
  );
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
    command: ({ target }) => `pgraft ctl switchover ${target}`.trim(),
    async plan(app, { target }) {
      const to = target ? { target: Number(target) } : {};
      const { nodes: [from = 0] } = await check(app, {
        kind: "switchover",
        ...to,
      });
      const who = to.target ? nodeName(cluster, to.target) : "The best standby";
      return {
        effects: [
          `${who} takes over from ${nodeName(cluster, from)}.`,
          ...await switchoverCost(app),
        ],
        async run() {
          /** @type {NewPrimaryJson} */
          const { primary } = await app.call("POST", "/v1/switchover", {
            ...to,
            from,
          });
          const name = nodeName(cluster, primary);
          if (primary !== from) return { text: `${name} is the primary.` };
          throw new Error(
            `No standby took over, so ${name} is the primary again. The history says why`,
          );
        },
      };
    },
  };
}

/**
 * @param {PageApp} app
 * @param {ClusterJson} cluster
 * @param {number} id
 */
async function planOneRestart(app, cluster, id) {
  const name = nodeName(cluster, id);
  const switching = await switchoverFirst(app, id);
  const risk = await app.call("GET", `/v1/restart?node=${id}`).then(
    () => [],
    (error) => [`Now is a bad time: ${error.message}.`],
  );
  return {
    effects: [
      `PostgreSQL restarts on ${name}, and its sessions end unless a router moves them.`,
      ...risk,
      ...switching,
    ],
    run: () =>
      runTask(app, id, "restart").then(() => ({
        text: `${name} is restarted.`,
      })),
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
    command: ({ nodes }) => `pgraft ctl restart ${nodes}`,
    async plan(app, { nodes: where }) {
      if (Number(where) > 0) {
        return await planOneRestart(app, cluster, Number(where));
      }
      const job = { kind: "restart", pending: where === "--pending" };
      const { nodes } = await check(app, job);
      if (nodes.length === 0) {
        return { effects: ["No node waits for a restart."], run: null };
      }
      const switches = nodes.some((id) => isPrimaryNow(app, id));
      return {
        effects: [
          `PostgreSQL restarts on one node at a time: ${
            nodes.map((id) => nodeName(cluster, id)).join(", ")
          }.`,
          ...switches
            ? [
              "The primary switches over before its restart.",
              ...await switchoverCost(app),
            ]
            : [],
        ],
        run: () =>
          app.call("POST", "/v1/schedule", job).then(() => ({
            text: "The restart has begun. The overview shows how far it is.",
          })),
      };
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
    command: ({ nodes }) => `pgraft ctl reload ${nodes}`,
    plan(app, { nodes }) {
      const members = dataMembers(app).filter(({ id }) =>
        nodes === "--all" || `${id}` === nodes
      );
      const names = members.map(({ name }) => name).join(", ");
      return Promise.resolve({
        effects: [
          `PostgreSQL reads its files again on ${names}.`,
          "No session ends, and no write waits.",
        ],
        async run() {
          for (const { id } of members) await runTask(app, id, "reload");
          return { text: `Reloaded: ${names}.` };
        },
      });
    },
  };
}

/**
 * @param {boolean} pauses
 * @returns {PageAction}
 */
export function pauseAction(pauses) {
  const word = pauses ? "pause" : "resume";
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
    command: () => `pgraft ctl ${word}`,
    plan: (app) =>
      Promise.resolve({
        effects,
        run: () =>
          app.call("POST", `/v1/${word}`, {}).then(() => ({
            text: `Failover is ${word}d.`,
          })),
      }),
  };
}

/**
 * @param {MemberJson} member
 * @returns {PageAction}
 */
export function maintenanceAction({ id, name, maintenance: ends }) {
  return {
    title: `${ends ? "End" : "Begin"} maintenance of ${name}`,
    verb: `${ends ? "End" : "Begin"} maintenance`,
    right: "operate",
    command: () => `pgraft ctl maintenance ${id} ${ends ? "off" : "on"}`,
    async plan(app) {
      const switching = ends ? [] : await switchoverFirst(app, id);
      return {
        effects: [
          ends
            ? `${name} gets clients again, and may be promoted.`
            : `${name} gets no new clients, and is never promoted. It still streams and confirms commits.`,
          ...switching,
        ],
        run: () =>
          app.call("PUT", `/v1/nodes/${id}/maintenance`, { maintenance: !ends })
            .then(() => ({
              text: `${name} ${ends ? "serves again" : "is in maintenance"}.`,
            })),
      };
    },
  };
}

/**
 * @param {ClusterJson} cluster
 * @returns {PageAction}
 */
export function addNodeAction({ members }) {
  const voters = members.filter(({ raft }) => raft !== "learner").length + 1;
  const spare = voters - (Math.floor(voters / 2) + 1);
  return {
    title: "Add a node",
    verb: "Make a join token",
    right: "administer",
    command: () => "pgraft ctl join-token",
    plan: (app) =>
      Promise.resolve({
        effects: [
          "You get a command for the new machine. It works once, for an hour, and its bearer gets a copy of all data.",
          "The new node clones the database, which reads all of it on a member. Writes go on.",
          `Of then ${countText(voters, "voter")}, ${spare} may fail.`,
        ],
        async run() {
          /** @type {JsonOf<typeof JOIN_TOKEN_RESPONSE>} */
          const { token } = await app.call("POST", "/v1/join-tokens", {});
          return {
            text: "Install pgraft on the new machine, and run this there:",
            command: `sudo pgraft init --join ${token}`,
          };
        },
      }),
  };
}
