import { existsSync } from "node:fs";
import { join } from "node:path";
import { saveDocOutput } from "./doc_output.ts";

/** Where distributions put programs that an ordinary user's PATH lacks. */
const FURTHER_FOLDERS = ["/usr/sbin", "/sbin", "/usr/local/pgsql/bin"];

/** Debian's stand-in for PostgreSQL's programs is there even if no version is installed. */
function isWrapper(file: string): boolean {
  return Deno.realPathSync(file).endsWith("/pg_wrapper");
}

/** Finds a program, and prefers the PostgreSQL that the nodes run. Returns null if it is not installed. */
export function pathOfProgram(name: string): string | null {
  const debian = [19, 18, 17, 16, 15, 14].map((major) => `/usr/lib/postgresql/${major}/bin`);
  const path = (Deno.env.get("PATH") ?? "").split(":");
  return [...debian, ...path, ...FURTHER_FOLDERS].map((folder) => join(folder, name)).find((file) =>
    existsSync(file) && !isWrapper(file)
  ) ?? null;
}

/** The name of a test or step, which is skipped and says why if a program is missing. */
export function needing(name: string, ...programs: readonly string[]): { name: string; ignore: boolean } {
  const missing = programs.filter((program) => !hasProgram(program));
  return missing.length === 0
    ? { name, ignore: false }
    : { name: `${name} (needs ${missing.join(", ")})`, ignore: true };
}

export function hasProgram(name: string): boolean {
  return pathOfProgram(name) !== null;
}

/** The gate counts a job that fails with this as skipped. */
export class MissingProgramError extends Error {
  override readonly name = "MissingProgramError";

  constructor(program: string) {
    super(`${program} is not installed: run .ci/install --gate`);
  }
}

/** Like {@linkcode pathOfProgram}, but throws if the program is not installed. */
export function findProgram(name: string): string {
  const path = pathOfProgram(name);
  if (path === null) throw new MissingProgramError(name);
  return path;
}

/** The limit for one program. Building an image takes longest. */
const TOOL_TIMEOUT_MS = 20 * 60_000;

/** How a program ended. */
export interface ToolResult {
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}

/** Runs a program that may fail. */
export async function tryTool(
  [program = "", ...args]: readonly string[],
  options: Deno.CommandOptions = {},
): Promise<ToolResult> {
  const signal = AbortSignal.timeout(TOOL_TIMEOUT_MS);
  const { code, stdout, stderr } = await new Deno.Command(program, { args, stdin: "null", signal, ...options })
    .output();
  const decoder = new TextDecoder();
  const result = { code, stdout: decoder.decode(stdout), stderr: decoder.decode(stderr) };
  await saveDocOutput(args, code, result.stdout + result.stderr);
  return result;
}

/** Runs a program and returns its trimmed output. Throws with all its output if it fails. */
export async function runTool(line: readonly string[], options?: Deno.CommandOptions): Promise<string> {
  const { code, stdout, stderr } = await tryTool(line, options);
  if (code === 0) return stdout.trim();
  throw new Error(`${line.join(" ")} exited with ${code}:\n${stdout}${stderr}`);
}
