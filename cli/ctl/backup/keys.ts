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
    summary: "Manage the backup keys (the file backup_keys on each database node)",
    examples: { [CONFIRM_LINE]: "Verify your copy of backup_keys" },
  },
  ctlCommand({
    path: "ctl backup key confirm",
    summary: "Verify a copy of the keys and record that it is stored safely",
    about: ["Only the key IDs are sent to the cluster."],
    examples: { [CONFIRM_LINE]: "Clear the warning that the encryption key has no confirmed copy" },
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
        "The copy contains all backup keys. Store it outside the cluster and outside the backup repository",
      );
    },
  }),
  ctlCommand({
    path: "ctl backup key rotate",
    summary: "Replace the key that authenticates and encrypts new backups",
    examples: { "pgraft ctl backup key rotate": "Rotate the key after a host was removed or lost" },
    options: CONFIRM_OPTIONS,
    run: async ({ options }, session) => {
      const warning = [
        "The backup key will be replaced, and any backup or test restore in progress canceled. The next backup " +
        "will be a full backup.",
        "You must copy backup_keys again. Restoring an older backup will require --old-keys.",
      ];
      if (!await session.mayProceed(options, warning)) return;
      const key = await session.client.call("POST /v1/backup-key", {}, BACKUP_LIST_LINE);
      await session.printSuccess(
        key,
        escapeLine(
          `The backup key is now ${key.id}. Copy backup_keys from a database node again, and run pgraft ctl ` +
            "backup key confirm with the copy",
        ),
      );
    },
  }),
];
