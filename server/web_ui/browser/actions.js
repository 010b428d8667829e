/** @import { ActionPlan, BackupsJson, BodyFor, ClusterJson, MemberJson, PageAction, ResponseFrom, SessionJson } from "./types.ts" */
import { call } from "./connection.js";
import { differenceText } from "./dom.js";
import { byId, capitalized, countText, nodeName, pastedWord, sizeText, spanText, timeText } from "./format.js";
import { state } from "./state.js";

const TASK_POLL_MS = 100;
const TASK_TIMEOUT_MS = 120_000;

/**
 * The dry run of `pgraft ctl`.
 *
 * @param {BodyFor<"POST /v1/dry-run">} body
 */
function check(body) {
  return call("POST /v1/dry-run", { body });
}

/** Which sessions would outlive their server. */
async function sessionCost() {
  const { movable, ending, missing } = await call("POST /v1/router/survey");
  const count = ending.reduce((sum, one) => sum + one.count, 0);
  return [
    `Of the routers' sessions on the primary, ${movable} would move and ${count} would end. Sessions that bypass the routers end.`,
    ...ending.map((one) => `${one.count} × a session that ${one.text}.`),
    ...missing.map(({ why }) => `Not counted: ${why}.`),
  ];
}

/** What moving the primary costs, by this cluster's own sessions and history. */
async function switchoverCost() {
  const [sessions, risks, { history }] = await Promise.all([
    sessionCost(),
    call("GET /v1/router/risks").catch((error) => ({
      unlogged: [],
      obstacles: [],
      unexamined: [{ database: "The primary", why: error.message }],
      next: null,
    })),
    call("GET /v1/failover/history"),
  ]);
  const gapMs = history.find(({ kind }) => kind === "switchover")?.gap_ms ?? null;
  return [
    gapMs === null
      ? "Writes pause briefly, and no commit is lost."
      : `Writes pause; last time for about ${spanText(gapMs)}. No commit is lost.`,
    ...sessions,
    ...risks.next === null
      ? []
      : [`The databases from ${risks.next} on were not examined; see pgraft ctl switchover --dry-run.`],
    ...risks.unlogged.map(({ database, relation, bytes }) =>
      `The unlogged relation ${relation} in ${database} is emptied: ${sizeText(bytes)}.`
    ),
    ...risks.unexamined.map(({ database, why }) => `${database} was not examined for unlogged relations: ${why}.`),
  ];
}

/**
 * Gives a member a task, and waits until the cluster's state has its outcome.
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

/** The members as they are now. A dialog may have been open for long. */
function dataMembers() {
  return state.overview?.cluster.members.filter(({ kind }) => kind === "data") ?? [];
}

/** @param {number} id */
function isPrimaryNow(id) {
  return state.overview?.cluster.primary?.id === id;
}

/**
 * Checks the switchover that comes first if a member is the primary, and says what it costs.
 *
 * @param {number} id
 */
async function switchoverFirst(id) {
  if (!isPrimaryNow(id)) return [];
  await check({ kind: "switchover" });
  return ["It is the primary, so it switches over first.", ...await switchoverCost()];
}

/**
 * @param {readonly MemberJson[]} members
 * @returns {[string, string][]}
 */
function choicesOf(members) {
  return members.filter(({ kind }) => kind === "data").map(({ id, name }) => [`${id}`, name]);
}

/** A choice is a member's ID, or a flag. */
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
      const { nodes: [from = 0] } = await check({ kind: "switchover", ...to });
      const who = to.target ? nodeName(to.target) : "The best standby";
      return {
        effects: [`${who} takes over from ${nodeName(from)}.`, ...await switchoverCost()],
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
    run: () => runTask(id, "restart").then(() => `${name} is restarted.`),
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
    async plan({ nodes: where }) {
      if (Number(where) > 0) return await planOneRestart(Number(where));
      /** @type {BodyFor<"POST /v1/schedule">} */
      const job = { kind: "restart", pending: where === "--pending" };
      const { nodes } = await check(job);
      if (nodes.length === 0) return { effects: ["No node waits for a restart."], run: null };
      const switches = nodes.some(isPrimaryNow);
      return {
        effects: [
          `PostgreSQL restarts on one node at a time: ${nodes.map(nodeName).join(", ")}.`,
          ...switches ? ["The primary switches over before its restart.", ...await switchoverCost()] : [],
        ],
        run: () =>
          call("POST /v1/schedule", { body: job }).then(() =>
            "The restart has begun. The overview shows how far it is."
          ),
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
    command: ({ nodes }) => `pgraft ctl config reload ${namedChoice(nodes)}`,
    plan({ nodes }) {
      const members = dataMembers().filter(({ id }) => nodes === "--all" || `${id}` === nodes);
      const names = members.map(({ name }) => name).join(", ");
      return ({
        effects: [`PostgreSQL reads its files again on ${names}.`, "No session ends, and no write waits."],
        async run() {
          for (const { id } of members) await runTask(id, "reload");
          return `Reloaded: ${names}.`;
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
    plan: () => ({ effects, run: () => call(`POST /v1/${word}`).then(() => `Failover is ${word}d.`) }),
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
    command: () => `pgraft ctl nodes maintenance ${name} ${ends ? "off" : "on"}`,
    async plan() {
      const switching = ends ? [] : await switchoverFirst(id);
      return {
        effects: [
          ends
            ? `${name} gets clients again, and may be promoted.`
            : `${name} gets no new clients, and is never promoted. It still streams and confirms commits.`,
          ...switching,
        ],
        run: () =>
          call("PUT /v1/nodes/:id/maintenance", { id, body: { maintenance: !ends } }).then(() =>
            `${name} ${ends ? "serves again" : "is in maintenance"}.`
          ),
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
  const spare = voters - (Math.floor(voters / 2) + 1);
  return {
    title: "Add a node",
    verb: "Make a join token",
    right: "administer",
    command: () => "pgraft ctl join-token",
    plan: () => ({
      effects: [
        "You get a command for the new machine. It works once, for an hour, and its bearer gets a copy of all data.",
        "The new node clones the database, which reads all of it on a member. Writes go on.",
        `Of then ${countText(voters, "voter")}, ${spare} may fail.`,
        ...layout ? ["Add --node-zone NAME or --node-site NAME to the command, to say where the new machine is."] : [],
        ...state.overview?.members.filter(({ answers }) => !answers).map(({ id }) =>
          `${nodeName(id)} does not answer. If it is lost for good, replace it instead.`
        ) ?? [],
      ],
      run: () => joinLine(""),
    }),
  };
}

/** @param {string} flags */
async function joinLine(flags) {
  const { token } = await call("POST /v1/join-tokens");
  return {
    text: "Install pgraft on the new machine, and run this there:",
    command: `sudo pgraft init --join ${token}${flags}`,
  };
}

/**
 * A container that starts with an empty volume takes its own place again, without a token.
 *
 * @param {MemberJson} member
 * @returns {PageAction}
 */
export function replaceAction({ id, name }) {
  const word = pastedWord(name);
  const runs = byId(state.overview?.members, id)?.runs;
  const line = runs === "container"
    ? `docker compose rm -sf ${word} && docker volume rm PROJECT_${word} && docker compose up -d ${word}`
    : runs === "kubernetes" && `kubectl delete pvc/data-${word} pod/${word}`;
  return {
    title: `Replace ${name}`,
    verb: "Make a join token",
    right: "administer",
    command: () => line || "pgraft ctl join-token",
    plan: () => ({
      effects: [
        `Do this only if ${name} is lost for good. If it can start again, it catches up by itself.`,
        line
          ? `The command below deletes the volume of ${name}, which then copies the database anew. Writes go on.`
          : `You get a command for the new machine. It works once, for an hour. That machine takes the name and the place of ${name}, and copies the database. Writes go on.`,
      ],
      run: line ? null : () => joinLine(` --replace ${word}`),
    }),
  };
}

const HBA_PREFIX = "hba.";
const NOT_ROLLED_BACK =
  "Its commit is not rolled back: others can read it, and a failover may lose it. Its client sees no success.";

/**
 * The change applies only to the version that was checked.
 *
 * @param {"POST /v1/config" | "POST /v1/config/rollback"} route
 * @param {BodyFor<"POST /v1/config" | "POST /v1/config/rollback">} body
 * @returns {Promise<ActionPlan>}
 */
async function planConfigChange(route, body) {
  const checked = await call(route, { body: { ...body, dry_run: true } });
  const { changes, version, needs_restart: restarts = null } = checked;
  if (changes.length === 0) return { effects: ["Nothing differs from what is in force."], run: null };
  const cost = restarts === null
    ? "Some parameters take effect only after a restart."
    : restarts.length > 0
    ? `${restarts.join(", ")} takes effect after a restart, which you start when it suits you.`
    : "It takes effect on all nodes at once, and no session ends.";
  return {
    effects: [...changes.map(differenceText), cost],
    async run() {
      const made = await call(route, { body: { ...body, expected_version: version } });
      return `Version ${made.version} is in force.`;
    },
  };
}

/**
 * @param {string} name
 * @param {string | null} value
 */
async function settingBody(name, value) {
  if (name.startsWith(HBA_PREFIX)) return { hba: { [name.slice(HBA_PREFIX.length)]: value } };
  if (value !== null && name === "hba_order") return { hba_order: value.split(/\s*,\s*/) };
  const { cluster } = await call("GET /v1/config");
  return { [name in cluster ? "cluster" : "parameters"]: { [name]: value } };
}

/**
 * @param {string} [name]
 * @param {string} [value]
 * @returns {PageAction}
 */
export function settingAction(name = "", value = "") {
  return {
    title: "Change a setting on all nodes",
    verb: "Apply",
    right: "administer",
    fields: [
      { name: "name", label: "Parameter, or hba.NAME for a rule", value: name, isRequired: true },
      { name: "value", label: "Value; none resets it", value },
      { name: "comment", label: "Why, for the history" },
    ],
    command({ name = "", value = "", comment }) {
      const word = pastedWord(name.trim() || "NAME");
      const what = value.trim() || !name ? `${word}=${pastedWord(value.trim() || "VALUE")}` : `--unset ${word}`;
      return `pgraft ctl config set ${what}${comment ? ` --comment ${pastedWord(comment)}` : ""}`;
    },
    plan: async ({ name = "", value = "", comment }) =>
      planConfigChange("POST /v1/config", { ...await settingBody(name.trim(), value.trim() || null), comment }),
  };
}

/**
 * @param {number} version
 * @returns {PageAction}
 */
export function rollbackAction(version) {
  return {
    title: `Go back to version ${version} of the configuration`,
    verb: "Go back",
    right: "administer",
    command: () => `pgraft ctl config rollback ${version}`,
    plan: () => planConfigChange("POST /v1/config/rollback", { version }),
  };
}

/**
 * The signal applies only to the statement or session that was listed.
 *
 * @param {"cancel" | "terminate"} kind
 * @param {SessionJson} session
 * @returns {PageAction}
 */
export function signalAction(kind, session) {
  const { pid, member, member_id: id, user, statement } = session;
  const cancels = kind === "cancel";
  const start = cancels ? session.statement_start ?? "" : session.session_start;
  const effect = cancels
    ? "Its client gets an error, and stays connected."
    : session.waits_for_standbys
    ? NOT_ROLLED_BACK
    : "Its client is disconnected, and what it has not committed is rolled back.";
  return {
    title: `${cancels ? "Cancel the statement of" : "Terminate"} session ${pid}`,
    verb: cancels ? "Cancel the statement" : "Terminate",
    right: "operate",
    command: () => `pgraft ctl session ${kind} ${nodeName(id)} ${pid}`,
    plan: () => ({
      effects: [`It belongs to ${user ?? "autovacuum"} on ${member}.`, ...statement ? [statement] : [], effect],
      async run() {
        const sent = await call(`POST /v1/nodes/:id/${kind}`, { id, body: { pid, start } });
        const text = sent.ended ? "It has ended." : "It got the signal, but has not ended yet.";
        return sent.waited_for_standbys ? `${text} ${NOT_ROLLED_BACK}` : text;
      },
    }),
  };
}

/** @returns {Promise<BackupsJson & { archive: object }>} */
async function readArchive() {
  const all = await call("GET /v1/backups");
  if (all.archive) return { ...all, archive: all.archive };
  throw new Error(all.health?.problems[0] ?? "There is no backup target: run pgraft ctl backup setup TARGET");
}

/** @param {BodyFor<"POST /v1/backup-job">} body */
function startBackupJob(body) {
  return call("POST /v1/backup-job", { body }).then(() => "It has begun. The page of backups shows how far it is.");
}

/** @returns {PageAction} */
export function backupAction() {
  return {
    title: "Make a base backup",
    verb: "Back up",
    right: "operate",
    fields: [
      { name: "kind", label: "Pages", options: [["incremental", "Those that have changed"], ["full", "All"]] },
      { name: "name", label: "A name to restore it by, if you like" },
    ],
    command: ({ kind, name }) =>
      `pgraft ctl backup create${name ? ` ${pastedWord(name)}` : ""}${kind === "full" ? " --full" : ""}`,
    async plan({ kind, name }) {
      const { archive, backups } = await readArchive();
      const last = backups.findLast(({ parent }) => (parent === null) === (kind === "full")) ?? backups.at(-1);
      return {
        effects: [
          `The primary copies the database to ${archive.target}. Writes continue.`,
          ...last
            ? [
              `An earlier one took ${spanText(last.ended_at_ms - last.started_at_ms)} and ` +
              `${sizeText(last.stored_bytes)}.`,
            ]
            : [],
        ],
        run: () => startBackupJob({ kind: kind === "full" ? kind : "incremental", name: name || null }),
      };
    },
  };
}

/** @param {number} atMs As a field for the local time holds it. */
function localTimeOf(atMs) {
  const offsetMs = new Date(atMs).getTimezoneOffset() * 60_000;
  return new Date(atMs - offsetMs).toISOString().slice(0, 19);
}

/**
 * A restored copy has only a socket, so opening it takes a shell on its machine. The page plans it, and can rehearse
 * it.
 *
 * @param {number} newestMs The end of the archive.
 * @returns {PageAction}
 */
export function restoreAction(newestMs) {
  return {
    title: "Get a past state back",
    verb: "Rehearse with a test restore",
    right: "operate",
    fields: [{
      name: "time",
      label: "The second to go back to, in your time zone",
      type: "datetime-local",
      value: localTimeOf(newestMs),
      isRequired: true,
    }],
    command: ({ time }) =>
      `pgraft ctl rescue --time ${time ? new Date(time).toISOString().replace(".000", "") : "TIME"}`,
    async plan({ time = "" }) {
      const atMs = new Date(time).getTime();
      const { archive, backups } = await readArchive();
      const base = backups.findLast(({ ended_at_ms }) => ended_at_ms <= atMs);
      const gap = archive.gaps.find(({ after_ms }) => after_ms < atMs && after_ms >= (base?.ended_at_ms ?? 0));
      if (!base) throw new Error("No backup is as old as that");
      if (gap) throw new Error(`The archive has a gap after ${timeText(gap.after_ms)}: ${gap.why}`);
      if (atMs > (archive.archived_at_ms ?? 0)) throw new Error("The archive does not reach that time yet");
      return {
        effects: [
          `The command below restores backup ${base.id}, and replays ${spanText(atMs - base.ended_at_ms)} of WAL.`,
          `Run it on a member with ${sizeText(base.database_bytes)} to spare. ` +
          "It opens that state read-only, to copy data back from; the cluster is not changed.",
          "To go on from that state instead, found a new cluster with pgraft restore.",
          ...archive.test_took_ms === null ? [] : [`The last test restore took ${spanText(archive.test_took_ms)}.`],
        ],
        run: () => startBackupJob({ kind: "test", backup: base.id }),
      };
    },
  };
}

/**
 * @param {ResponseFrom<"GET /v1/upgrade">["upgrade"]} last
 * @returns {PageAction}
 */
export function upgradeAction(last) {
  const rehearsed = last?.stage === "rehearsed" ? last : null;
  return {
    title: "Upgrade PostgreSQL to a new major version",
    verb: "Begin",
    right: "administer",
    fields: [
      {
        name: "to",
        label: "Version, or the directory of its programs",
        value: `${rehearsed?.to ?? ""}`,
        isRequired: true,
      },
      {
        name: "how",
        label: "What to do",
        options: [["--dry-run", "Only rehearse"], ["", "Upgrade"], ["--keep-old", "Upgrade, and keep a way back"]],
      },
    ],
    command: ({ to = "", how }) => `pgraft ctl upgrade --to ${pastedWord(to.trim() || "VERSION")} ${how}`.trim(),
    async plan({ to = "", how }) {
      const body = { to: to.trim(), dry_run: how === "--dry-run", keep_old: how === "--keep-old" };
      return {
        effects: [
          "Every member checks the new programs, and the primary tries pg_upgrade on a copy of the schema. Writes go on.",
          ...body.dry_run ? [] : [
            "Then clients wait while pg_upgrade runs. A failure, or a pause of 5 min, brings the old version back.",
            body.keep_old
              ? "One standby stays on the old version until you finish. It confirms no commits, and can't take over."
              : "Once the new version takes clients, only a backup leads back.",
            ...await sessionCost(),
          ],
        ],
        run: () => call("POST /v1/upgrade", { body }).then(() => "It has begun. This page shows its steps."),
      };
    },
  };
}

/**
 * @param {"cancel" | "finish"} word
 * @returns {PageAction}
 */
export function endUpgradeAction(word) {
  const effect = word === "cancel"
    ? "The cluster stays on the old version, and no commit is lost."
    : "All members go over to the new version, and remove the old one's files. Then only a backup leads back.";
  return {
    title: `${capitalized(word)} the upgrade`,
    verb: `${capitalized(word)} the upgrade`,
    right: "administer",
    command: () => `pgraft ctl upgrade ${word}`,
    plan: () => ({ effects: [effect], run: () => call(`POST /v1/upgrade/${word}`).then(() => effect) }),
  };
}
