/** @import { BackupsJson, PageView, ViewInput } from "./types.ts" */
import { backupAction, restoreAction } from "./data_actions.js";
import { actionButton } from "./dialog.js";
import { h } from "./dom.js";
import { asSentence, nodeName, sizeText, timeText } from "./format.js";
import { dataTable, factList, panel, quiet, whenRead } from "./parts.js";

/**
 * @param {ViewInput} input
 * @param {BackupsJson} backups
 */
function archivePanel(input, { health, archive, key, jobs }) {
  if (!health) {
    return panel(
      "No backups are set up",
      null,
      quiet(
        "Standbys repeat a DROP TABLE at once. To go back to any second, set this on all data members and restart pgraft:",
      ),
      h("pre", {}, "[backup]\ntarget = s3://BUCKET/PREFIX"),
      quiet("The target may also be a directory that all members share."),
    );
  }
  /** @param {number | null} [atMs] */
  const time = (atMs) => atMs ? timeText(atMs, input.nowMs) : null;
  const job = jobs.at(-1);
  return panel(
    health.text,
    [
      actionButton(input, "Back up…", backupAction()),
      actionButton(
        input,
        "Restore…",
        restoreAction(input.nowMs, archive?.archived_at_ms ?? input.nowMs),
      ),
    ],
    h(
      "div",
      {},
      health.problems.map((text) => h("p.flag", {}, asSentence(text))),
    ),
    factList([
      ["Target", archive?.target ?? null],
      [
        "Key",
        key &&
        `${key.id}, ${
          key.encrypts ? "encrypts" : "proves but does not encrypt"
        }, ${key.is_kept ? "a copy is confirmed" : "no copy is confirmed"}`,
      ],
      ["Every second since", time(archive?.restorable_from_ms)],
      [
        "Archived up to",
        archive &&
        `${time(archive.archived_at_ms) ?? "its start"}, ${archive.lsn}`,
      ],
      [
        "Gaps",
        archive &&
        (archive.gaps.map((gap) => `after ${time(gap.after_ms)}: ${gap.why}`)
          .join("; ") || "none"),
      ],
      ["Last test restore", time(archive?.tested_at_ms)],
      [
        "Last job",
        job ? `${job.kind}, ${job.state}${job.text && `: ${job.text}`}` : null,
      ],
    ]),
  );
}

/** @type {PageView} The archive and its base backups. */
export const BACKUPS_VIEW = {
  reads: () => ({ backups: "/v1/backups" }),
  render: (input) =>
    whenRead(input.app.state.answers.backups, (all) => [
      archivePanel(input, all),
      all.health && panel(
        "Base backups",
        null,
        dataTable(
          ["Ended", "Backup", "Type", "Stored", "Made on"],
          all.backups.toReversed().map((one) => [
            timeText(one.ended_at_ms, input.nowMs),
            one.name ? `${one.id}, ${one.name}` : one.id,
            one.parent ? "incremental" : "full",
            sizeText(one.stored_bytes),
            nodeName(input.overview.cluster, one.member_id),
          ]),
          "There is none yet.",
        ),
      ),
    ]),
};
