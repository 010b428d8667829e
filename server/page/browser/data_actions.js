/** @import { ActionPlan, BackupsJson, CONFIG_CHANGED_RESPONSE, JsonOf, PageAction, PageApp, SessionJson, SignalJson } from "./types.ts" */
import { pastedWord, sizeText, spanText, timeText } from "./format.js";
import { differenceText } from "./parts.js";

const CLUSTER_SETTINGS = [
  "synchronous_mode",
  "maximum_lag_on_failover",
  "stall_timeout",
  "kv_quota",
];
const HBA_PREFIX = "hba.";
const NOT_ROLLED_BACK =
  "Its commit is not rolled back: others can read it, and a failover may lose it. Its client sees no success.";

/**
 * The change applies only to the version that was checked.
 *
 * @param {PageApp} app
 * @param {string} path
 * @param {object} body
 * @returns {Promise<ActionPlan>}
 */
async function planConfigChange(app, path, body) {
  /** @type {JsonOf<typeof CONFIG_CHANGED_RESPONSE>} */
  const checked = await app.call("POST", path, { ...body, dry_run: true });
  const { changes, version, needs_restart: restarts = null } = checked;
  if (changes.length === 0) {
    return { effects: ["Nothing differs from what is in force."], run: null };
  }
  const cost = restarts === null
    ? "Some parameters take effect only after a restart."
    : restarts.length > 0
    ? `${
      restarts.join(", ")
    } takes effect after a restart, which you start when it suits you.`
    : "It takes effect on all nodes at once, and no session ends.";
  return {
    effects: [...changes.map(differenceText), cost],
    async run() {
      /** @type {{ version: number }} */
      const made = await app.call("POST", path, {
        ...body,
        expected_version: version,
      });
      return { text: `Version ${made.version} is in force.` };
    },
  };
}

/**
 * @param {string} name
 * @param {string | null} value
 */
function settingBody(name, value) {
  if (name.startsWith(HBA_PREFIX)) {
    return { hba: { [name.slice(HBA_PREFIX.length)]: value } };
  }
  if (value !== null && name === "hba_order") {
    return { hba_order: value.split(/\s*,\s*/) };
  }
  const isOwn = value !== null && CLUSTER_SETTINGS.includes(name);
  return { [isOwn ? "cluster" : "parameters"]: { [name]: value } };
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
      {
        name: "name",
        label: "Parameter, or hba.NAME for a rule",
        value: name,
        isRequired: true,
      },
      { name: "value", label: "Value; none resets it", value },
      { name: "comment", label: "Why, for the history" },
    ],
    command({ name = "", value = "", comment }) {
      const word = pastedWord(name.trim() || "NAME");
      const what = value.trim() || !name
        ? `${word}=${pastedWord(value.trim() || "VALUE")}`
        : `--unset ${word}`;
      return `pgraft ctl config set ${what}${
        comment ? ` --comment ${pastedWord(comment)}` : ""
      }`;
    },
    plan: (app, { name = "", value = "", comment }) =>
      planConfigChange(app, "/v1/config", {
        ...settingBody(name.trim(), value.trim() || null),
        comment,
      }),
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
    plan: (app) => planConfigChange(app, "/v1/config/rollback", { version }),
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
  const start = cancels ? session.statement_start : session.session_start;
  const effect = cancels
    ? "Its client gets an error, and stays connected."
    : session.waits_for_standbys
    ? NOT_ROLLED_BACK
    : "Its client is disconnected, and what it has not committed is rolled back.";
  return {
    title: `${
      cancels ? "Cancel the statement of" : "Terminate"
    } session ${pid}`,
    verb: cancels ? "Cancel the statement" : "Terminate",
    right: "operate",
    command: () => `pgraft ctl ${kind} ${id} ${pid}`,
    plan: (app) =>
      Promise.resolve({
        effects: [
          `It belongs to ${user ?? "autovacuum"} on ${member}.`,
          ...statement ? [statement] : [],
          effect,
        ],
        async run() {
          /** @type {SignalJson} */
          const sent = await app.call("POST", `/v1/nodes/${id}/${kind}`, {
            pid,
            start,
          });
          const text = sent.ended
            ? "It has ended."
            : "It got the signal, but has not ended yet.";
          return {
            text: sent.waited_for_standbys
              ? `${text} ${NOT_ROLLED_BACK}`
              : text,
          };
        },
      }),
  };
}

/**
 * @param {PageApp} app
 * @returns {Promise<BackupsJson & { archive: object }>}
 */
async function readArchive(app) {
  /** @type {BackupsJson} */
  const all = await app.call("GET", "/v1/backups");
  if (all.archive) return { ...all, archive: all.archive };
  throw new Error(
    all.health?.problems[0] ??
      "There is no backup target: set target in [backup] on all data members",
  );
}

/**
 * @param {PageApp} app
 * @param {object} job
 */
function startBackupJob(app, job) {
  return app.call("POST", "/v1/backup-job", job).then(() => ({
    text: "It has begun. The page of backups shows how far it is.",
  }));
}

/** @returns {PageAction} */
export function backupAction() {
  return {
    title: "Make a base backup",
    verb: "Back up",
    right: "operate",
    fields: [
      {
        name: "kind",
        label: "Pages",
        options: [["incremental", "Those that have changed"], ["full", "All"]],
      },
      { name: "name", label: "A name to restore it by, if you like" },
    ],
    command: ({ kind, name }) =>
      `pgraft ctl backup create${name ? ` ${pastedWord(name)}` : ""}${
        kind === "full" ? " --full" : ""
      }`,
    async plan(app, { kind, name }) {
      const { archive, backups } = await readArchive(app);
      const last =
        backups.findLast(({ parent }) =>
          (parent === null) === (kind === "full")
        ) ?? backups.at(-1);
      return {
        effects: [
          `A standby reads the database, or the primary if none can, and stores it in ${archive.target}. Writes go on.`,
          ...last
            ? [
              `An earlier one took ${
                spanText(last.ended_at_ms - last.started_at_ms)
              } and ${sizeText(last.stored_bytes)}.`,
            ]
            : [],
        ],
        run: () => startBackupJob(app, { kind, name: name || null }),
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
 * A restored copy has only a socket, so opening it takes a shell on its machine. The page plans it, and can rehearse it.
 *
 * @param {number} nowMs
 * @param {number} newestMs The end of the archive.
 * @returns {PageAction}
 */
export function restoreAction(nowMs, newestMs) {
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
      `pgraft ctl rescue --time ${
        time ? new Date(time).toISOString().replace(".000", "") : "TIME"
      }`,
    async plan(app, { time = "" }) {
      const atMs = new Date(time).getTime();
      const { archive, backups } = await readArchive(app);
      const base = backups.findLast(({ ended_at_ms }) => ended_at_ms <= atMs);
      const gap = archive.gaps.find(({ after_ms }) =>
        after_ms < atMs && after_ms >= (base?.ended_at_ms ?? 0)
      );
      if (!base) throw new Error("No backup is as old as that");
      if (gap) {
        throw new Error(
          `The archive has a gap after ${
            timeText(gap.after_ms, nowMs)
          }: ${gap.why}`,
        );
      }
      if (atMs > (archive.archived_at_ms ?? 0)) {
        throw new Error("The archive does not reach that time yet");
      }
      return {
        effects: [
          `The command below restores backup ${base.id}, and replays ${
            spanText(atMs - base.ended_at_ms)
          } of WAL.`,
          `Run it on a member with ${
            sizeText(base.database_bytes)
          } to spare. It opens that state read-only, to copy data back from; the cluster is not changed.`,
          "To go on from that state instead, found a new cluster with pgraft restore.",
          ...archive.test_took_ms === null
            ? []
            : [`The last test restore took ${spanText(archive.test_took_ms)}.`],
        ],
        run: () => startBackupJob(app, { kind: "test", backup: base.id }),
      };
    },
  };
}
