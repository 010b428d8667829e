/**
 * `ctl backup key`: the keys that authenticate and encrypt backups. These commands send only key IDs to the API.
 *
 * @module
 */
import type { CliCommand } from "../../framework/command.ts";
import { readExactText } from "../../framework/input.ts";
import { requiredArgument } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { textType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { CONFIRM_OPTIONS } from "../options.ts";
import { BACKUP_LIST_LINE } from "./backups.ts";

const CONFIRM_LINE = "pgraft ctl backup key confirm /media/safe/backup_keys";

export const BACKUP_KEY_COMMANDS: readonly CliCommand[] = [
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
    run: async ({ args }, session) => {
      const { file } = args;
      // Imported lazily, so that other commands start faster.
      const { parseBackupKeys } = await import("../../../server/backup/key_files.ts");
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
      const key = await session.client.call("POST /v1/backup-key", {}, BACKUP_LIST_LINE);
      await session.printSuccess(
        key,
        escapeLine(
          `The backup key is now ${key.id}. Copy backup_keys from a data member again, and run pgraft ctl backup key confirm with the copy`,
        ),
      );
    },
  }),
];
