/**
 * Checks the architecture rules on source text: allowed dependencies, entry points, import cycles and file contents.
 * Does no I/O: `architecture_test.ts` reads the files.
 *
 * @module
 */
import { checkImport, type RuleViolation } from "./arrows.ts";
import { findCycles } from "./cycles.ts";
import { importsOf } from "./imports.ts";
import { checkLayout } from "./layout.ts";
import { parseSource } from "./source.ts";
import { checkSql } from "./sql.ts";
import { checkStateOwners } from "./state_owners.ts";
import { checkTidy } from "./tidy.ts";

export type { RuleViolation } from "./arrows.ts";

/**
 * Checks all architecture rules.
 *
 * @param files The text of every source file, by its path inside the repository.
 * @returns The violations.
 */
export function checkArchitecture(
  files: ReadonlyMap<string, string>,
): RuleViolation[] {
  const paths = new Set(files.keys());
  const sources = [...files].map(([path, text]) =>
    [path, parseSource(text)] as const
  );
  const graph = new Map(
    sources.map(([path, source]) => [path, importsOf(path, source)]),
  );
  return [
    ...[...graph].flatMap(([path, imports]) =>
      imports.flatMap((one) => checkImport(path, one, paths))
    ),
    ...[...graph].flatMap(([path, imports]) => checkLayout(path, imports)),
    ...findCycles(graph),
    ...checkStateOwners(sources),
    ...sources.flatMap(([path, source]) => [
      ...checkTidy(path, source),
      ...checkSql(path, source),
    ]),
  ];
}

/**
 * Formats a violation with its file and line.
 *
 * @param violation The violation.
 * @returns One line.
 */
export function describeRuleViolation(
  { path, line, message }: RuleViolation,
): string {
  return `${path}:${line}: ${message}`;
}
