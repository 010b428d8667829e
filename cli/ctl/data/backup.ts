import { formatRoundedBytes } from "../../../base/mod.ts";
import type { BodyFor } from "../../../server/api/mod.ts";
import type { BackupJson, BackupsJson } from "../../../server/backup/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { commandFailure } from "../../framework/failure.ts";
import { readExactText } from "../../framework/input.ts";
import { flagOption, optionalArgument, requiredArgument } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { textType } from "../../framework/value_types.ts";
import { formatCell, formatUtc, tableLines } from "../output.ts";
import { CONFIRM_OPTIONS, ctlCommand, type CtlSession } from "../session.ts";
import { followWork, formatElapsed, waitTimeoutOption } from "../status.ts";

const LIST_COMMAND = "pgraft ctl backup list";
const CONFIRM_LINE = "pgraft ctl backup key confirm /media/safe/backup_keys";
const BACKUP_TYPE = textType("BACKUP");
const WAIT_OPTIONS = { timeout: waitTimeoutOption(1440) };

async function runJob(session: CtlSession, body: BodyFor<"POST /v1/backup-job">): Outcome {
  const started = await session.client.call("POST /v1/backup-job", { body }, LIST_COMMAND);
  const name = `Job ${started.id}`;
  const ended = await followWork(session, {
    name,
    hint: `${LIST_COMMAND} shows it; pgraft ctl backup cancel ends it`,
    look: async () => {
      const { jobs } = await session.client.call("GET /v1/backups");
      const job = jobs.find(({ id }) => id === started.id) ?? started;
      return job.state === "done" || job.state === "failed"
        ? { text: "", result: job }
        : { text: job.text && `${session.nameOf(job.member_id)}: ${job.text}`, result: null };
    },
  });
  const where = ended.member_id === 0 ? "" : ` on ${session.nameOf(ended.member_id)}`;
  if (ended.state === "failed") throw commandFailure(`${name} has failed${where}. ${ended.text}`);
  await session.printSuccess(ended, escapeLine(ended.text));
}

function* summaryLines(session: CtlSession, { health, warnings, archive, key, jobs }: BackupsJson): Generator<string> {
  yield health?.text ?? "There are no backups: turn them on with pgraft ctl backup setup TARGET";
  yield* [...health?.problems ?? [], ...warnings];
  if (!archive) return;
  yield `Archive ${archive.id} in ${archive.target}, up to ${archive.lsn}`;
  if (archive.audited_at_ms !== null) yield `The target was last audited at ${formatUtc(archive.audited_at_ms)}`;
  if (key) {
    const advice = key.is_kept ? "A copy is confirmed" : "Keep a copy; see pgraft ctl backup key --help";
    yield `Objects are ${key.encrypts ? "encrypted" : "proven, not encrypted,"} with the key ${key.id}. ${advice}`;
  }
  if (archive.restorable_from_ms !== null) {
    yield `The backups and their WAL reach back to ${formatUtc(archive.restorable_from_ms)}`;
  }
  yield* archive.gaps.map((gap) =>
    `Gap after ${formatUtc(gap.after_ms)}, from ${gap.from_lsn} to ${gap.to_lsn}: ${gap.why}`
  );
  yield* archive.abandoned_timelines.map((one) =>
    `A failover abandoned timeline ${one.timeline} from ${one.fork_lsn} to ${one.end_lsn}. ` +
    `--time ${new Date(one.until_ms).toISOString()} or --timeline ${one.timeline} restores it`
  );
  const job = jobs.at(-1);
  if (job && job.state !== "done") {
    yield `Job ${job.id}, ${job.kind}, ${job.state}${job.text && ` on ${session.nameOf(job.member_id)}: ${job.text}`}`;
  }
}

function* formerLines({ former_archives: former }: BackupsJson): Generator<string> {
  for (const { id, major, archived_at_ms: untilMs, backups } of former) {
    yield "";
    yield `The former archive ${id} has PostgreSQL ${major} up to ${formatUtc(untilMs)}, and needs its programs`;
    yield `  Look into it with pgraft ctl rescue --archive ${id} --time WHEN; pgraft restore takes --archive too`;
    for (const one of backups.filter((one, at) => at === 0 || one.is_kept)) {
      const opening = one.is_kept ? "It stays for the kept" : "It begins with the";
      yield `  ${opening} backup ${one.name ?? one.id} of ${formatUtc(one.ended_at_ms)}`;
    }
  }
}

function marksOf(backup: BackupJson): string {
  return Object.entries({
    "DAMAGED": backup.damage,
    "BAD PAGE": backup.bad_page,
    "tested": backup.is_tested,
    "kept": backup.is_kept,
    "no later WAL": backup.is_standalone,
  }).flatMap(([mark, holds]) => holds ? mark : []).join(", ");
}

function backupLines(session: CtlSession, backup: BackupJson): string[] {
  const took = formatElapsed(backup.ended_at_ms - backup.started_at_ms);
  return [
    `Backup:    ${backup.id}${backup.name ? `, ${backup.name}` : ""}`,
    `Type:      ${backup.parent ? `incremental, on ${backup.parent}` : "full"}`,
    `Ended:     ${formatUtc(backup.ended_at_ms)} on ${session.nameOf(backup.member_id)}, after ${took}`,
    `Size:      ${formatRoundedBytes(backup.database_bytes)}, stored in ${formatRoundedBytes(backup.stored_bytes)}`,
    `WAL:       ${backup.start_lsn} to ${backup.end_lsn} on timeline ${backup.timeline}`,
    `Later WAL: ${backup.reaches_present ? "whole, up to the present" : "ends before the present"}`,
    `Marks:     ${[marksOf(backup), backup.damage, backup.bad_page].filter(Boolean).join(". ") || "none"}`,
  ].map(escapeLine);
}

export const BACKUP_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl backup",
    heading: "Operate",
    summary: "Base backups and the WAL archive",
    examples: { [LIST_COMMAND]: "See what can be restored" },
  },
  ctlCommand({
    path: "ctl backup list",
    summary: "Say what can be restored, and list the base backups",
    examples: { [LIST_COMMAND]: "See how far back and how near the archive reaches" },
    run: async (_call, session) => {
      const all = await session.client.call("GET /v1/backups");
      const rows = all.backups.map((one) => [
        one.id,
        one.parent ? "incr" : "full",
        formatUtc(one.ended_at_ms),
        formatRoundedBytes(one.stored_bytes),
        formatCell(one.name),
        marksOf(one),
      ]);
      const table = rows.length === 0
        ? []
        : ["", ...tableLines(["BACKUP", "TYPE", "ENDED", "STORED", "NAME", "MARKS"], rows, session.paint)];
      await session.print(session.output === "csv" ? { backups: all.backups } : all, [
        ...summaryLines(session, all).map(escapeLine),
        ...table,
        ...formerLines(all).map(escapeLine),
      ]);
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
      if (!backup) throw commandFailure(`There is no such backup; ${LIST_COMMAND} shows them`);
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
      const job = await session.client.call("DELETE /v1/backup-job", {}, LIST_COMMAND);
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
      const { id } = await session.client.call("DELETE /v1/backups/:backup", { backup: args.backup, dry_run: true });
      const warning = [
        `Backup ${id} is deleted. If it is the oldest, the time before the next one can't be restored any more.`,
      ];
      if (!await session.mayProceed(options, warning)) return;
      const backup = await session.client.call("DELETE /v1/backups/:backup", { backup: id }, LIST_COMMAND);
      await session.printSuccess(backup, escapeLine(`Backup ${id} is deleted`));
    },
  }),
  {
    path: "ctl backup key",
    summary: "The keys of backups, which each data member keeps in the file backup_keys in its directory",
    examples: { [CONFIRM_LINE]: "Check your copy of that file" },
  },
  ctlCommand({
    path: "ctl backup key confirm",
    summary: "Check a copy of the keys, and confirm that it is kept elsewhere",
    about: ["Only the IDs of its keys are sent."],
    examples: { [CONFIRM_LINE]: "End the warning of an encrypted archive" },
    args: { file: requiredArgument(textType("FILE"), "Your copy of backup_keys, or - for standard input") },
    run: async ({ args: { file } }, session) => {
      const { parseBackupKeys } = await import("../../../server/backup/member.ts");
      const text = await readExactText(session.io, file);
      const key = await session.client.call("PUT /v1/backup-key/copy", {
        body: { key_ids: parseBackupKeys(text, file).map(({ id }) => id) },
      });
      await session.printSuccess(
        key,
        "The copy has all keys. Keep it where it outlives the members, and not in the backup target",
      );
    },
  }),
  ctlCommand({
    path: "ctl backup key rotate",
    summary: "Replace the key, so that whoever knew it can't forge or read new backups",
    examples: { "pgraft ctl backup key rotate": "Do so after a machine was removed or lost" },
    options: CONFIRM_OPTIONS,
    run: async ({ options }, session) => {
      const warning = [
        "The backup key is replaced, and a backup or test that is under way ends. The next backup is a full one.",
        "Your copy of backup_keys must be renewed. A restore from an older backup needs --old-keys.",
      ];
      if (!await session.mayProceed(options, warning)) return;
      const key = await session.client.call("POST /v1/backup-key", {}, LIST_COMMAND);
      await session.printSuccess(
        key,
        escapeLine(
          `The backup key is now ${key.id}. Copy backup_keys from a data member again, and run pgraft ctl backup key confirm with the copy`,
        ),
      );
    },
  }),
];
