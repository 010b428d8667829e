import { isInFolder, type RuleViolation } from "./arrows.ts";
import type { Import } from "./imports.ts";
import { KIT_FILE_NAME, KITS_FOLDER, SERVER_FOLDERS } from "./rules.ts";

/**
 * Checks the order of the folders of `server/`, and that test kits stay out of the product.
 *
 * @param path The file's path inside the repository.
 * @param imports The file's imports.
 * @returns The violations.
 */
export function checkLayout(
  path: string,
  imports: readonly Import[],
): RuleViolation[] {
  const misplaced = checkLocation(path);
  if (misplaced !== null) return [{ path, line: 1, message: misplaced }];
  return imports.flatMap(({ target, line }) => {
    if (target === null) return [];
    const message = checkServerOrder(path, target);
    return message === null ? [] : [{ path, line, message }];
  });
}

function checkLocation(path: string): string | null {
  if (KIT_FILE_NAME.test(path) && !isInFolder(path, KITS_FOLDER)) {
    return `A test kit belongs in ${KITS_FOLDER}/`;
  }
  const folder = serverFolderOf(path);
  if (folder === null || SERVER_FOLDERS.includes(folder)) return null;
  return `server/${folder} is not listed in SERVER_FOLDERS`;
}

function checkServerOrder(path: string, target: string): string | null {
  const from = serverFolderOf(path);
  const to = serverFolderOf(target);
  if (from === null || to === null) return null;
  if (SERVER_FOLDERS.indexOf(to) <= SERVER_FOLDERS.indexOf(from)) return null;
  return `server/${from} may not import server/${to}`;
}

function serverFolderOf(path: string): string | null {
  return /^server\/([^/]+)\//.exec(path)?.[1] ?? null;
}
