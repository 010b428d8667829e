/**
 * The backups view, and the actions that take a base backup and plan a point-in-time recovery.
 *
 * @module
 */
/** @import { BackupsJson, BodyFor, PageAction, PageView } from "./core/types.ts" */
import { call, requestTo } from "./core/api.js";
import { dataTable, factList, panel, quiet, warningText, withResponse } from "./core/components.js";
import { actionButton } from "./core/dialog.js";
import { tag } from "./core/dom.js";
import { asSentence, durationText, nodeName, shellQuote, sizeText, timeText } from "./core/format.js";
import { nodeNowMs } from "./core/state.js";

/**
 * Reads the backups. Rejects if there is no readable repository.
 *
 * @returns {Promise<BackupsJson & { archive: object }>}
 */
async function readArchive() {
  const response = await call("GET /v1/backups");
  if (response.archive) return { ...response, archive: response.archive };
  throw new Error(
    response.health?.problems[0] ?? "No backup repository is configured. Run pgraft ctl backup setup REPOSITORY",
  );
}

/** @param {BodyFor<"POST /v1/backup-job">} body */
function startBackupJob(body) {
  return call("POST /v1/backup-job", { body }).then(() => "Job started. See Backups for progress.");
}

/** @returns {PageAction} */
function backupAction() {
  return {
    title: "Create a base backup",
    verb: "Back up",
    permission: "operate",
    fields: [
      { name: "kind", label: "Type", options: [["incremental", "Incremental"], ["full", "Full"]] },
      { name: "name", label: "Name (optional)" },
    ],
    command({ kind, name }) {
      const args = ["pgraft ctl backup create"];
      if (name) args.push(shellQuote(name));
      if (kind === "full") args.push("--full");
      return args.join(" ");
    },
    async plan({ kind, name }) {
      const { archive, backups } = await readArchive();
      // Estimate from the last backup of the same kind, if there is one.
      const sameKind = backups.filter(({ parent }) => kind === "full" ? parent === null : parent !== null);
      const last = sameKind.at(-1) ?? backups.at(-1);
      const effects = [`The primary copies the database to ${archive.repository}. Writes continue.`];
      if (last) {
        const duration = durationText(last.ended_at_ms - last.started_at_ms);
        effects.push(`A previous backup took ${duration} and used ${sizeText(last.stored_bytes)}.`);
      }
      return {
        effects,
        run: () => startBackupJob({ kind: kind === "full" ? kind : "incremental", name: name || null }),
      };
    },
  };
}

/**
 * Formats a time as the value of a `datetime-local` input.
 *
 * @param {number} atMs
 */
function localTimeOf(atMs) {
  const offsetMs = new Date(atMs).getTimezoneOffset() * 60_000;
  return new Date(atMs - offsetMs).toISOString().slice(0, "YYYY-MM-DDTHH:MM:SS".length);
}

/**
 * Point-in-time recovery. The temporary instance listens only on a Unix socket, so using it takes a shell on its
 * machine. The web UI only validates the time, shows the command, and offers a test restore.
 *
 * @param {number} newestMs The end of the archive.
 * @returns {PageAction}
 */
function restoreAction(newestMs) {
  return {
    title: "Point-in-time recovery",
    verb: "Run a test restore",
    permission: "operate",
    fields: [{
      name: "time",
      label: "Recovery target time (your time zone)",
      type: "datetime-local",
      value: localTimeOf(newestMs),
      isRequired: true,
    }],
    command({ time }) {
      const target = time ? new Date(time).toISOString().replace(".000", "") : "TIME";
      return `pgraft ctl backup restore --time ${target}`;
    },
    async plan({ time = "" }) {
      const atMs = new Date(time).getTime();
      const { archive, backups } = await readArchive();
      const base = backups.findLast(({ ended_at_ms }) => ended_at_ms <= atMs);
      if (!base) throw new Error("No base backup was completed before that time");
      // Recovery needs all WAL from the end of the base backup to the target time.
      const gap = archive.gaps.find(({ last_restorable_at_ms }) =>
        last_restorable_at_ms < atMs && last_restorable_at_ms >= base.ended_at_ms
      );
      if (gap) {
        throw new Error(`The archive is missing WAL after ${timeText(gap.last_restorable_at_ms)}: ${gap.reason}`);
      }
      if (atMs > (archive.archived_at_ms ?? 0)) throw new Error("WAL has not been archived up to that time yet");

      const effects = [
        `The command below restores backup ${base.id}, and replays ${durationText(atMs - base.ended_at_ms)} of WAL.`,
        `Run it on a node with ${sizeText(base.database_bytes)} of free disk space. ` +
        "It starts a temporary read-only instance to copy data from. The cluster is not changed.",
        "To restore the whole cluster instead, create a new one with pgraft restore.",
      ];
      if (archive.test_duration_ms !== null) {
        effects.push(`The last test restore took ${durationText(archive.test_duration_ms)}.`);
      }
      return { effects, run: () => startBackupJob({ kind: "test", backup: base.id }) };
    },
  };
}

/**
 * Describes the repository's key, and whether an operator has confirmed saving it elsewhere.
 *
 * @param {NonNullable<BackupsJson["backup_key"]>} key
 */
function backupKeyText({ id, encrypts, has_confirmed_copy: isSaved }) {
  const purpose = encrypts ? "encryption enabled" : "authentication only (no encryption)";
  return `${id}, ${purpose}, ${isSaved ? "confirmed as saved" : "not confirmed as saved"}`;
}

/**
 * Renders the state of the WAL archive, or setup instructions if backups are not configured.
 *
 * @param {BackupsJson} backups
 */
function archivePanel({ health, archive, backup_key: key, jobs }) {
  if (!health) {
    return panel(
      "Backups are not configured",
      null,
      quiet(
        "Replication does not protect against mistakes such as DROP TABLE. To enable point-in-time recovery, run this on any node (no restart required):",
      ),
      tag("pre", "pgraft ctl backup setup s3://BUCKET/PREFIX"),
      quiet("The repository can also be a directory shared by all nodes."),
    );
  }

  /** @param {number | null} [atMs] */
  const time = (atMs) => atMs ? timeText(atMs) : null;
  const job = jobs.at(-1);
  return panel(
    health.text,
    [
      actionButton("Back up…", backupAction()),
      actionButton("Restore…", restoreAction(archive?.archived_at_ms ?? nodeNowMs())),
    ],
    tag("div", health.problems.map((text) => warningText(asSentence(text)))),
    factList([
      ["Repository", archive?.repository ?? null],
      ["Key", key && backupKeyText(key)],
      ["Recovery window start", time(archive?.restorable_from_ms)],
      ["Archived up to", archive && `${time(archive.archived_at_ms) ?? "start of archive"}, ${archive.lsn}`],
      [
        "Missing WAL",
        archive &&
        (archive.gaps.map((gap) => `after ${time(gap.last_restorable_at_ms)}: ${gap.reason}`).join("; ") || "none"),
      ],
      ["Last test restore", time(archive?.tested_at_ms)],
      ["Last job", job ? `${job.kind}, ${job.state}${job.text && `: ${job.text}`}` : null],
    ]),
  );
}

/** @param {BackupsJson["backups"][number]} backup */
function backupRow(backup) {
  const labels = [];
  if (backup.is_tested) labels.push("tested");
  if (backup.is_kept) labels.push("kept");
  if (backup.is_standalone) labels.push("no later WAL");
  return [
    timeText(backup.ended_at_ms),
    backup.name ? `${backup.id}, ${backup.name}` : backup.id,
    backup.parent ? "incremental" : "full",
    sizeText(backup.stored_bytes),
    nodeName(backup.node_id),
    backup.damage ?? backup.bad_page ?? labels.join(", "),
  ];
}

/** @param {BackupsJson} response */
function baseBackupsPanel({ health, backups }) {
  if (!health) return null;
  const heads = ["Completed", "Backup", "Type", "Stored size", "Node", "State"];
  return panel("Base backups", null, dataTable(heads, backups.toReversed().map(backupRow), "No backups yet."));
}

/** @type {PageView} */
export const BACKUPS_VIEW = {
  reads: () => [requestTo("GET /v1/backups")],
  render: () => withResponse("GET /v1/backups", (response) => [archivePanel(response), baseBackupsPanel(response)]),
};
