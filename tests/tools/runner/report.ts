/** The results of one test run. */
export interface TestReport {
  /** How many tests and steps passed. */
  readonly passed: number;
  /** The tests and steps that failed, as `file: name`, and the start of the error on further lines. */
  readonly failed: readonly string[];
  /** The skipped tests and steps, as `file: name`. */
  readonly skipped: readonly string[];
  /** How long each file's tests took, in seconds. */
  readonly seconds: ReadonlyMap<string, number>;
}

/** One run of `deno test`. */
export interface TestRun {
  readonly report: TestReport;
  readonly exitCode: number;
}

/** The combined result of several runs. */
export interface TestVerdict {
  /** The lines to print. The last has the counts. */
  readonly lines: readonly string[];
  readonly code: number;
}

const CASE =
  /<testcase name="([^"]*)" classname="([^"]*)" time="([^"]*)"[^>]*?(?:\/>|>([^]*?)<\/testcase>)/g;
const FAILURE = /<(?:failure|error)\b[^>]*>([^<]*)/;
/** Errors are repeated at the end, because the middle of a long log is often cut. */
const MAX_ERROR_CHARACTERS = 1500;
/** Separates a test's name from a step's name. A test's time includes its steps. */
const STEP = " &gt; ";

const ENTITIES: ReadonlyMap<string, string> = new Map([
  ["&lt;", "<"],
  ["&gt;", ">"],
  ["&quot;", '"'],
  ["&apos;", "'"],
  ["&amp;", "&"],
]);

/**
 * Reads the report that `deno test --junit-path` writes.
 *
 * @param xml The file's text; empty when there is none.
 * @returns The counts.
 */
export function readReport(xml: string): TestReport {
  let passed = 0;
  const failed: string[] = [];
  const skipped: string[] = [];
  const seconds = new Map<string, number>();
  for (const [, name = "", file = "", time, body = ""] of xml.matchAll(CASE)) {
    const own = name.includes(STEP) ? 0 : Number(time);
    seconds.set(file, (seconds.get(file) ?? 0) + own);
    const failure = FAILURE.exec(body);
    if (failure) {
      const error = plain(failure[1] ?? "").trim().slice(
        0,
        MAX_ERROR_CHARACTERS,
      );
      failed.push(`${plain(file)}: ${plain(name)}\n${error}`);
    } else if (body.includes("<skipped")) {
      skipped.push(`${plain(file)}: ${plain(name)}`);
    } else passed += 1;
  }
  return { passed, failed, skipped, seconds };
}

function plain(text: string): string {
  return text.replaceAll(
    /&(lt|gt|quot|apos|amp);/g,
    (entity) => ENTITIES.get(entity) ?? entity,
  );
}

/**
 * Combines the results of several runs.
 *
 * A file that fails to load appears in no report, so a nonzero exit code without a failed test counts as a failure.
 * So does a run without any tests.
 *
 * @param runs The runs.
 * @param strict Whether a skipped test is a failure.
 * @returns The lines to print and the exit code.
 */
export function judgeTestRuns(
  runs: readonly TestRun[],
  strict: boolean,
): TestVerdict {
  const skipped = runs.flatMap(({ report }) => report.skipped);
  const broken = runs.flatMap(brokenRun);
  const failed = runs.flatMap(({ report }) => report.failed);
  const lines = [
    ...failed.map((name) => `Failed: ${name}`),
    ...skipped.map((name) => `Skipped: ${name}`),
    ...broken,
  ];
  if (strict && skipped.length > 0) {
    lines.push("Skipped tests are failures where CI is set");
  }

  const passed = runs.reduce((sum, { report }) => sum + report.passed, 0);
  const failures = failed.length + broken.length;
  const counts = `${passed} passed, ${failures} failed`;
  const tail = skipped.length > 0 ? `, ${skipped.length} skipped` : "";
  const good = failures === 0 && !(strict && skipped.length > 0);
  return { lines: [...lines, counts + tail], code: good ? 0 : 1 };
}

function brokenRun({ report, exitCode }: TestRun): string[] {
  if (exitCode !== 0 && report.failed.length === 0) {
    return [`deno test ended with code ${exitCode} although no test failed`];
  }
  if (exitCode === 0 && report.passed + report.failed.length === 0) {
    return ["No test ran"];
  }
  return [];
}
