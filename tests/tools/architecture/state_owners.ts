import { isInFolder, type RuleViolation } from "./arrows.ts";
import { OWNED_STATE_FOLDER } from "./rules.ts";
import { lineAt, type Source } from "./source.ts";

/** The declaration of a part: `interface WithJobs { readonly jobs: … }`. */
const PART = /^export interface With\w+[^{]*\{\s*readonly (\w+):/gm;
/** The ways to change an object. Each captures the path of what is changed. */
const WRITES: readonly RegExp[] = [
  /\b(\w+(?:\.\w+|\[[^\]\n]+\])+)(?: (?:[-+*/%|&?]{1,2})?=\s|\+\+|--)/g,
  /(?:\+\+|--|\bdelete )(\w+(?:\.\w+)+)/g,
  /\b(\w+(?:\.\w+)+)\.(?:set|add|delete|clear|push|pop|shift|splice)\(/g,
  /\bObject\.assign\(\s*([\w.]+)/g,
];

/**
 * Checks that only the file that declares a part of the agent's state writes it. Every write to a property must name
 * such a part, as `agent.jobs.copy` or `jobs.copy`, so an alias cannot hide one.
 *
 * @param sources Every file with its path inside the repository.
 * @returns A violation for each other write, and for each part that is declared twice.
 */
export function checkStateOwners(
  sources: Iterable<readonly [string, Source]>,
): RuleViolation[] {
  const owners = new Map<string, string>();
  const found: RuleViolation[] = [];
  for (const [path, { code }] of sources) {
    if (!isInFolder(path, OWNED_STATE_FOLDER) || path.endsWith("_test.ts")) {
      continue;
    }
    const report = (at: number, message: string): void => {
      found.push({ path, line: lineAt(code, at), message });
    };
    for (const { 1: part = "", index } of code.matchAll(PART)) {
      const owner = owners.get(part);
      if (owner) report(index, `${part} is already owned by ${owner}`);
      else owners.set(part, path);
    }
    const writes = WRITES.flatMap((form) => [...code.matchAll(form)]);
    for (const { 1: target = "", index } of writes) {
      const [part = ""] = target.replace(/^agent\./, "").split(/[.[]/);
      if (owners.get(part) === path) continue;
      report(index, `Only its owner may write ${target}`);
    }
  }
  return found;
}
