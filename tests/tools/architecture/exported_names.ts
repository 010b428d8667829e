import { isInFolder, type RuleViolation } from "./arrows.ts";
import { FOREIGN_NAME_FOLDERS } from "./rules.ts";
import { lineAt, type Source } from "./source.ts";

const EXPORTED_DECLARATION =
  /^export (?:async |abstract )?(?:function\*?|const|let|class|interface|type|enum) ([\w$]+)/gm;

/**
 * Finds exported declarations whose name another file has too. Re-exports and overloads do not count.
 *
 * @param sources Every file with its path inside the repository.
 * @returns A violation for each declaration outside the first file with that name.
 */
export function findDuplicateExports(
  sources: Iterable<readonly [string, Source]>,
): RuleViolation[] {
  const owners = new Map<string, string>();
  const found: RuleViolation[] = [];
  for (const [path, { code }] of sources) {
    if (FOREIGN_NAME_FOLDERS.some((folder) => isInFolder(path, folder))) {
      continue;
    }
    for (const match of code.matchAll(EXPORTED_DECLARATION)) {
      const [, name = ""] = match;
      const owner = owners.get(name) ?? path;
      owners.set(name, owner);
      if (owner === path) continue;
      const message = `${name} is also exported by ${owner}`;
      found.push({ path, line: lineAt(code, match.index), message });
    }
  }
  return found;
}
