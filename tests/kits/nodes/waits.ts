/** The variable with the path of the file that records waits. */
export const WAITS_VARIABLE = "TEST_WAITS";

/** One completed wait of a test file. */
export interface RecordedWait {
  /** The test file, as a URL. */
  readonly file: string;
  /** The description of the condition. */
  readonly what: string;
  readonly waitedMs: number;
}

const path = Deno.env.get(WAITS_VARIABLE);

/** Records the duration of a wait, if {@linkcode WAITS_VARIABLE} is set. */
export function noteWait(what: string, waitedMs: number): void {
  if (path === undefined) return;
  const wait: RecordedWait = { file: Deno.mainModule, what, waitedMs };
  const line = `${JSON.stringify(wait)}\n`;
  Deno.writeTextFileSync(path, line, { append: true });
}
