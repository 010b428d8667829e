/**
 * The commands that list, create, verify and delete base backups. Creating and verifying are jobs of the cluster,
 * which continue if `ctl` exits.
 *
 * @module
 */
import type { BodyFor } from "../../../server/api/mod.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { commandFailure } from "../../framework/failure.ts";
import { flagOption, optionalArgument, requiredArgument } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { textType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { followOperation } from "../follow.ts";
import { CONFIRM_OPTIONS, waitTimeoutOption } from "../options.ts";
import type { CtlSession } from "../session.ts";
import { archiveSummaryLines, backupLines, backupTableLines, formerArchiveLines } from "./format.ts";

/** The command that hints recommend for checking on backups and their jobs. */
export const BACKUP_LIST_LINE = "pgraft ctl backup list";

const BACKUP_TYPE = textType("BACKUP");
const WAIT_OPTIONS = { timeout: waitTimeoutOption(24 * 60) };

/** Starts a backup or a test restore, and waits for its result. */
async function runJob(session: CtlSession, body: BodyFor<"POST /v1/backup-job">): Outcome {
  const started = await session.client.call("POST /v1/backup-job", { body }, BACKUP_LIST_LINE);
  const name = `Job ${started.id}`;
  const ended = await followOperation(session, {
    name,
    hint: `${BACKUP_LIST_LINE} shows it; pgraft ctl backup cancel ends it`,
    poll: async () => {
      const { jobs } = await session.client.call("GET /v1/backups");
      // The contacted node may not have applied the new job yet.
      const job = jobs.find(({ id }) => id === started.id) ?? started;
      if (job.state === "done" || job.state === "failed") return { state: "done", result: job };
      return { state: "running", text: job.text && `${session.nameOf(job.node_id)}: ${job.text}` };
    },
  });

  const wasAssigned = ended.node_id !== 0;
  const where = wasAssigned ? ` on ${session.nameOf(ended.node_id)}` : "";
  if (ended.state === "failed") throw commandFailure(`${name} has failed${where}. ${ended.text}`);
  await session.printSuccess(ended, escapeLine(ended.text));
}

export const BACKUP_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl backup",
    summary: "Set up, create, verify and restore backups",
    examples: { [BACKUP_LIST_LINE]: "See what can be restored" },
  },
  ctlCommand({
    path: "ctl backup list",
    summary: "Say what can be restored, and list the base backups",
    examples: { [BACKUP_LIST_LINE]: "See how far back and how near the archive reaches" },
    run: async (_call, session) => {
      const response = await session.client.call("GET /v1/backups");
      const { backups } = response;
      const lines = [...archiveSummaryLines(session, response)].map(escapeLine);
      if (backups.length > 0) lines.push("", ...backupTableLines(backups, session.paint));
      lines.push(...formerArchiveLines(response).map(escapeLine));
      // CSV can hold only one list.
      await session.print(session.output === "csv" ? { backups } : response, lines);
    },
  }),
  ctlCommand({
    path: "ctl backup show",
    summary: "Show one base backup",
    examples: { "pgraft ctl backup show": "See the newest" },
    args: { backup: optionalArgument(BACKUP_TYPE, "Its ID or name; by default the newest") },
    run: async ({ args }, session) => {
      const { backups } = await session.client.call("GET /v1/backups");
      const backup = args.backup === null
        ? backups.at(-1)
        : backups.findLast(({ id, name }) => id === args.backup || name === args.backup);
      if (!backup) throw commandFailure(`There is no such backup; ${BACKUP_LIST_LINE} shows them`);
      await session.print(backup, backupLines(session, backup));
    },
  }),
  ctlCommand({
    path: "ctl backup create",
    summary: "Take a base backup of the primary now",
    about: [
      "It is incremental if the last backup is of the same data directory. Without --keep it expires, even with a name.",
    ],
    examples: { "pgraft ctl backup create before-migration": "Make one with a name, and wait for it" },
    options: { full: flagOption("Store all pages"), keep: flagOption("Keep it for good"), ...WAIT_OPTIONS },
    args: { name: optionalArgument(textType("NAME"), "A name to restore it by") },
    run: ({ options, args }, session) =>
      runJob(session, { kind: options.full ? "full" : "incremental", name: args.name, keep: options.keep }),
  }),
  ctlCommand({
    path: "ctl backup keep",
    summary: "Keep a base backup for good",
    about: [
      "The backups that it builds on stay too. Past keep_for, only its own state can be restored, by its ID or name.",
    ],
    examples: { "pgraft ctl backup keep end-of-year": "Never let it expire" },
    options: { off: flagOption("Let it expire again") },
    args: { backup: requiredArgument(BACKUP_TYPE, "Its ID or name") },
    run: async ({ options, args }, session) => {
      const backup = await session.client.call("PUT /v1/backups/:backup/keep", {
        ...args,
        body: { keep: !options.off },
      });
      await session.printSuccess(
        backup,
        escapeLine(`Backup ${backup.id} ${options.off ? "expires like any other" : "is kept for good"}`),
      );
    },
  }),
  ctlCommand({
    path: "ctl backup verify",
    summary: "Read every object, restore on a member as a test, and check every page",
    examples: { "pgraft ctl backup verify": "Prove that the present can be restored" },
    options: WAIT_OPTIONS,
    args: { backup: optionalArgument(BACKUP_TYPE, "Its ID or name; by default the newest with all WAL after it") },
    run: ({ args }, session) => runJob(session, { kind: "test", backup: args.backup }),
  }),
  ctlCommand({
    path: "ctl backup cancel",
    summary: "End the backup or test restore that is under way",
    about: ["It counts as failed, so a scheduled one is tried again."],
    examples: { "pgraft ctl backup cancel": "End it, and remove what it has stored" },
    run: async (_call, session) => {
      const job = await session.client.call("DELETE /v1/backup-job", {}, BACKUP_LIST_LINE);
      await session.printSuccess(job, escapeLine(`Job ${job.id} is cancelled`));
    },
  }),
  ctlCommand({
    path: "ctl backup delete",
    summary: "Delete a base backup before it expires",
    about: ["It refuses the parent of another backup, the newest tested one, and the last with the latest state."],
    examples: { "pgraft ctl backup delete before-migration": "Ask, and delete it" },
    options: CONFIRM_OPTIONS,
    args: { backup: requiredArgument(BACKUP_TYPE, "Its ID or name") },
    run: async ({ options, args }, session) => {
      // The dry run resolves a name to an ID, so that exactly the confirmed backup is deleted.
      const { id } = await session.client.call("DELETE /v1/backups/:backup", { backup: args.backup, dry_run: true });
      const warning = [
        `Backup ${id} is deleted. If it is the oldest, the time before the next one can't be restored any more.`,
      ];
      if (!await session.mayProceed(options, warning)) return;
      const backup = await session.client.call("DELETE /v1/backups/:backup", { backup: id }, BACKUP_LIST_LINE);
      await session.printSuccess(backup, escapeLine(`Backup ${id} is deleted`));
    },
  }),
];
