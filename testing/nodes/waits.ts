/** The variable that names the file where waits are noted. */
export const WAITS_VARIABLE = "TEST_WAITS";

/** What a test file waited for. */
export interface RecordedWait {
  /** The test file, as a URL. */
  readonly file: string;
  /** What it waited for, in words. */
  readonly what: string;
  /** How long. */
  readonly waitedMs: number;
}

const path = Deno.env.get(WAITS_VARIABLE);

/** Notes how long something was waited for, where somebody asks what the tests wait for. */
export function noteWait(what: string, waitedMs: number): void {
  if (path === undefined) return;
  const wait: RecordedWait = { file: Deno.mainModule, what, waitedMs };
  const line = `${JSON.stringify(wait)}\n`;
  Deno.writeTextFileSync(path, line, { append: true });
}
