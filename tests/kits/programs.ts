import { existsSync } from "node:fs";
import { join } from "node:path";

/** Where distributions put programs that an ordinary user's PATH lacks. */
const FURTHER_FOLDERS = ["/usr/sbin", "/sbin", "/usr/local/pgsql/bin"];

/** Debian's stand-in for PostgreSQL's programs is there even if no version is installed. */
function isWrapper(file: string): boolean {
  return Deno.realPathSync(file).endsWith("/pg_wrapper");
}

/** Finds a program, and prefers the PostgreSQL that the nodes run. Returns null if it is not installed. */
export function pathOfProgram(name: string): string | null {
  const chosen = Deno.env.get("TEST_POSTGRES");
  const debian = (chosen ? [chosen] : [19, 18, 17, 16, 15]).map((major) => `/usr/lib/postgresql/${major}/bin`);
  const path = (Deno.env.get("PATH") ?? "").split(":");
  return [...debian, ...path, ...FURTHER_FOLDERS].map((folder) => join(folder, name)).find((file) =>
    existsSync(file) && !isWrapper(file)
  ) ?? null;
}

/** The name of a test or step, which is skipped and says why if a program is missing. */
export function needing(name: string, ...programs: readonly string[]): { name: string; ignore: boolean } {
  const missing = programs.filter((program) => pathOfProgram(program) === null);
  return missing.length === 0
    ? { name, ignore: false }
    : { name: `${name} (needs ${missing.join(", ")})`, ignore: true };
}
