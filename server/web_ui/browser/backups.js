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
  throw new Error(response.health?.problems[0] ?? "There is no backup target: run pgraft ctl backup setup REPOSITORY");
}

/** @param {BodyFor<"POST /v1/backup-job">} body */
function startBackupJob(body) {
  return call("POST /v1/backup-job", { body }).then(() => "It has begun. The page of backups shows how far it is.");
}

/** @returns {PageAction} */
function backupAction() {
  return {
    title: "Make a base backup",
    verb: "Back up",
    permission: "operate",
    fields: [
      { name: "kind", label: "Pages", options: [["incremental", "Those that have changed"], ["full", "All"]] },
      { name: "name", label: "A name to restore it by, if you like" },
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
        effects.push(`An earlier one took ${duration} and ${sizeText(last.stored_bytes)}.`);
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
    title: "Get a past state back",
    verb: "Rehearse with a test restore",
    permission: "operate",
    fields: [{
      name: "time",
      label: "The second to go back to, in your time zone",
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
      if (!base) throw new Error("No backup is as old as that");
      // Recovery needs all WAL from the end of the base backup to the target time.
      const gap = archive.gaps.find(({ after_ms }) => after_ms < atMs && after_ms >= base.ended_at_ms);
      if (gap) throw new Error(`The archive has a gap after ${timeText(gap.after_ms)}: ${gap.reason}`);
      if (atMs > (archive.archived_at_ms ?? 0)) throw new Error("The archive does not reach that time yet");

      const effects = [
        `The command below restores backup ${base.id}, and replays ${durationText(atMs - base.ended_at_ms)} of WAL.`,
        `Run it on a member with ${sizeText(base.database_bytes)} to spare. ` +
        "It opens that state read-only, to copy data back from; the cluster is not changed.",
        "To go on from that state instead, found a new cluster with pgraft restore.",
      ];
      if (archive.test_took_ms !== null) {
        effects.push(`The last test restore took ${durationText(archive.test_took_ms)}.`);
      }
      return { effects, run: () => startBackupJob({ kind: "test", backup: base.id }) };
    },
  };
}

/**
 * Describes the repository's key, and whether an operator has confirmed saving it elsewhere.
 *
 * @param {NonNullable<BackupsJson["key"]>} key
 */
function backupKeyText({ id, encrypts, is_kept: isSaved }) {
  const purpose = encrypts ? "encrypts" : "proves but does not encrypt";
  return `${id}, ${purpose}, ${isSaved ? "a copy is confirmed" : "no copy is confirmed"}`;
}

/**
 * Renders the state of the WAL archive, or setup instructions if backups are not configured.
 *
 * @param {BackupsJson} backups
 */
function archivePanel({ health, archive, key, jobs }) {
  if (!health) {
    return panel(
      "No backups are set up",
      null,
      quiet(
        "Standbys repeat a DROP TABLE at once. To go back to any second, run this on any member. Nothing restarts:",
      ),
      tag("pre", "pgraft ctl backup setup s3://BUCKET/PREFIX"),
      quiet("The target may also be a directory that all members share."),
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
      ["Target", archive?.repository ?? null],
      ["Key", key && backupKeyText(key)],
      ["Reaches back to", time(archive?.restorable_from_ms)],
      ["Archived up to", archive && `${time(archive.archived_at_ms) ?? "its start"}, ${archive.lsn}`],
      [
        "Gaps",
        archive && (archive.gaps.map((gap) => `after ${time(gap.after_ms)}: ${gap.reason}`).join("; ") || "none"),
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
  const heads = ["Ended", "Backup", "Type", "Stored", "Made on", "State"];
  return panel("Base backups", null, dataTable(heads, backups.toReversed().map(backupRow), "There is none yet."));
}

/** @type {PageView} */
export const BACKUPS_VIEW = {
  reads: () => [requestTo("GET /v1/backups")],
  render: () => withResponse("GET /v1/backups", (response) => [archivePanel(response), baseBackupsPanel(response)]),
};
