import { TEST_PASSWORD } from "../../kits/postgres/mod.ts";

/** The totals of a pgbench run. */
export interface PgbenchResult {
  readonly tps: number;
  readonly transactions: number;
}

/** Runs pgbench as the superuser. `words` are its options, and its log files go into `directory`. */
export async function runPgbench(
  port: number,
  words: string,
  directory: string,
  sslMode: "disable" | "require",
): Promise<PgbenchResult> {
  const { success, code, stdout, stderr } = await new Deno.Command("pgbench", {
    args: [...words.split(" "), "-h", "127.0.0.1", "-p", `${port}`, "-U", "postgres", "postgres"],
    cwd: directory,
    env: { PGSSLMODE: sslMode, PGPASSWORD: TEST_PASSWORD },
    stdin: "null",
  }).output();
  const text = new TextDecoder().decode(stdout);
  if (!success) throw new Error(`pgbench ${words} failed (${code}): ${new TextDecoder().decode(stderr)}${text}`);
  return {
    tps: Number(/^tps = ([\d.]+)/m.exec(text)?.[1]),
    transactions: Number(/actually processed: (\d+)/.exec(text)?.[1]),
  };
}
