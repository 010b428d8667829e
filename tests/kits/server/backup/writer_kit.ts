import { present } from "../../../../base/mod.ts";
import type { BackupKey } from "../../../../pg/backup/archive/mod.ts";
import { accessTarget, type BackupTarget, openTarget } from "../../../../server/backup/repository/repository.ts";
import { configFrom, MINIMAL_ARGS } from "../config/config_kit.ts";

/** Opens a directory as somebody who can write to it, and has these keys. */
export async function openAsWriter(path: string, keys: readonly BackupKey[], encrypts = false): Promise<BackupTarget> {
  const { backup } = await configFrom({ args: MINIMAL_ARGS });
  const access = await accessTarget(path, backup, new AbortController().signal);
  return present(await openTarget(access, () => ({ keys, encrypts, waivers: null })), "a target");
}
