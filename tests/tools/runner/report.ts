/** A test, or a step of one. */
export interface TestCase {
  /** Its path from the root of the repository. */
  readonly file: string;
  /** A step's name follows that of its test. */
  readonly name: string;
  readonly outcome: "passed" | "failed" | "skipped";
  readonly seconds: number;
  readonly error: string;
  /** The command that runs it again. */
  readonly command: string;
}

const CASE = /<testcase name="([^"]*)" classname="([^"]*)" time="([^"]*)"[^>]*?(?:\/>|>([^]*?)<\/testcase>)/g;
const FAILURE = /<(?:failure|error)\b[^>]*>([^<]*)/;
/** Errors are repeated at the end, because the middle of a long log is often cut. */
const MAX_ERROR_CHARACTERS = 1500;
const STEP_SEPARATOR = " > ";
const SLOWEST_CASES = 40;

const ENTITIES: ReadonlyMap<string, string> = new Map([
  ["&lt;", "<"],
  ["&gt;", ">"],
  ["&quot;", '"'],
  ["&apos;", "'"],
  ["&amp;", "&"],
]);

function decodeXml(text: string): string {
  return text.replaceAll(/&\w+;/g, (entity) => ENTITIES.get(entity) ?? entity);
}

/**
 * Reads the report that `deno test --junit-path` writes.
 *
 * @param ownFile The file that was run, if it was only one. The report names a kit if that defined the test.
 */
export function readReport(xml: string, ownFile: string | undefined): TestCase[] {
  return [...xml.matchAll(CASE)].map(([, title = "", path = "", time, body = ""]) => {
    const name = decodeXml(title);
    const file = ownFile ?? decodeXml(path).replace(/^\.\/|[#$]\d.*/g, "");
    const failure = FAILURE.exec(body);
    const [test = ""] = name.split(STEP_SEPARATOR);
    const filter = file.endsWith("_test.ts") ? ` --filter '${test.replaceAll("'", "'\\''")}'` : "";
    return {
      file,
      name,
      outcome: failure ? "failed" : body.includes("<skipped") ? "skipped" : "passed",
      seconds: Number(time),
      error: decodeXml(failure?.[1] ?? "").trim(),
      command: `deno task test ${file}${filter}`,
    };
  });
}

/** Whether tests failed, and all of them because a program is not installed. A report has errors only as text. */
export function lacksProgram(cases: readonly TestCase[]): boolean {
  const failed = withoutParents(cases.filter(({ outcome }) => outcome === "failed"));
  return failed.length > 0 &&
    failed.every(({ error }) => /MissingProgramError|NotFound: Failed to spawn '[\w-]+'/.test(error));
}

/** Such as `12 passed, 0 failed`. */
export function formatTotals(cases: readonly TestCase[]): string {
  const count = (wanted: TestCase["outcome"]): number => cases.filter(({ outcome }) => outcome === wanted).length;
  const skipped = count("skipped") > 0 ? `, ${count("skipped")} skipped` : "";
  return `${count("passed")} passed, ${count("failed")} failed${skipped}`;
}

/** Names what was skipped and what failed, each with its command. A test is left out if a failed step of it is named. */
export function formatProblems(cases: readonly TestCase[]): string[] {
  const failed = cases.filter(({ outcome }) => outcome === "failed");
  return [
    ...cases.filter(({ outcome }) => outcome === "skipped").map(({ name, command }) =>
      `Skipped: ${name}\n  ${command}`
    ),
    ...withoutParents(failed).map(({ name, command, error }) =>
      `Failed: ${name}\n${summarize(error).replaceAll(/^/gm, "    ")}\n  ${command}`
    ),
  ];
}

/** The error of a cluster test consists of the nodes' logs, and the failed assertion is its cause. */
function summarize(error: string): string {
  const [firstLine = ""] = error.split("\n", 1);
  const start = firstLine.endsWith(" wrote") ? Math.max(0, error.indexOf("Caused by:")) : 0;
  return error.slice(start, start + MAX_ERROR_CHARACTERS);
}

/** Lists the tests and steps that took longest. */
export function formatSlowest(cases: readonly TestCase[]): string[] {
  return withoutParents(cases).toSorted((a, b) => b.seconds - a.seconds).slice(0, SLOWEST_CASES).map((
    { seconds, file, name },
  ) => `${seconds.toFixed(1).padStart(6)} s  ${file}: ${name.split(STEP_SEPARATOR).at(-1)}`);
}

function withoutParents(cases: readonly TestCase[]): TestCase[] {
  const parents = new Set(
    cases.map(({ file, name }) => `${file} ${name.split(STEP_SEPARATOR).slice(0, -1).join(STEP_SEPARATOR)}`),
  );
  return cases.filter(({ file, name }) => !parents.has(`${file} ${name}`));
}
