import { present } from "../../../../base/mod.ts";
import type { BackupKey } from "../../../../pg/backup/archive/mod.ts";
import {
  accessRepository,
  type BackupRepository,
  openRepository,
} from "../../../../server/backup/repository/repository.ts";
import { configFrom, MINIMAL_ARGS } from "../config/config_kit.ts";

/** Opens a directory as somebody who can write to it, and has these keys. */
export async function openAsWriter(
  path: string,
  keys: readonly BackupKey[],
  encrypts = false,
): Promise<BackupRepository> {
  const { backup } = await configFrom({ args: MINIMAL_ARGS });
  const access = await accessRepository(path, backup, new AbortController().signal);
  return present(await openRepository(access, () => ({ keys, encrypts, waivers: null })), "a target");
}
