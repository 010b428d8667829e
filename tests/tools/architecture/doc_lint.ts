/** A diagnostic of `deno doc --lint`. */
interface Finding {
  readonly rule: string;
  readonly message: string;
  readonly path: string;
  readonly line: number;
  readonly isMember: boolean;
}

/** Captures a diagnostic's rule, message and location, and the indentation of the source line. */
const FINDING =
  /^error\[([\w-]+)\]: (.*)\n\s*--> (.+):(\d+):\d+\n\s*\|.*\n\s*\d+ \| ( *)/gm;

/**
 * Evaluates the output of `deno doc --lint`. Every declaration needs a doc comment, but a self-explanatory member
 * does not.
 *
 * @param output The output, without colors.
 * @param success Whether the command succeeded.
 * @returns One line per problem to fix.
 */
export function judgeDocumentation(output: string, success: boolean): string[] {
  if (success) return [];
  const findings = readFindings(output);
  // A count that does not match means another kind of failure, or a changed output format.
  const count = Number(/Found (\d+) documentation/.exec(output)?.[1] ?? 0);
  if (count === 0 || count !== findings.length) return [output.trim()];
  return findings
    .filter(({ rule, isMember }) => rule !== "missing-jsdoc" || !isMember)
    // A schema carries its own description, and its type is inferred on purpose.
    .filter(({ path }) => !path.includes("server/schemas/"))
    .map(({ path, line, rule, message }) =>
      `${path}:${line}: ${message} (${rule})`
    );
}

function readFindings(output: string): Finding[] {
  return [...output.matchAll(FINDING)].map(
    ([, rule = "", message = "", path = "", line, indent]) => ({
      rule,
      message,
      path,
      line: Number(line),
      isMember: indent !== "",
    }),
  );
}
