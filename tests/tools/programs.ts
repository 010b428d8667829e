/** What a program does, and its path. */
type Program = readonly [summary: string, path: string];

/**
 * Runs the program that the first argument names, passes it the other arguments, and takes over its exit code. Lists
 * the programs if the name is unknown.
 *
 * @param task The name of the task, for the usage text.
 * @param baseUrl The URL that the programs' paths are relative to.
 */
export async function runNamedProgram(
  task: string,
  baseUrl: string,
  programs: Readonly<Record<string, Program>>,
): Promise<void> {
  const [name = "", ...args] = Deno.args;
  const program = new Map(Object.entries(programs)).get(name);
  if (program !== undefined) {
    Deno.exitCode = await runProgram(program, baseUrl, args);
    return;
  }
  const rows = Object.entries(programs).map(([name, [summary]]) => `  ${name.padEnd(12)}${summary}\n`);
  const usage = `Usage: deno task ${task} NAME [options]\n\n${rows.join("")}`;
  await Deno.stderr.write(new TextEncoder().encode(usage));
  Deno.exitCode = 2;
}

/** Runs a program on this terminal, and returns its exit code. */
export async function runProgram(
  [, path]: Program,
  baseUrl: string,
  args: readonly string[],
): Promise<number> {
  // Ctrl-C reaches the child too. Wait while it cleans up.
  const ignore = (): void => {};
  Deno.addSignalListener("SIGINT", ignore);
  try {
    const { code } = await new Deno.Command(Deno.execPath(), {
      args: ["run", "-A", new URL(path, baseUrl).href, ...args],
    }).spawn().status;
    return code;
  } finally {
    Deno.removeSignalListener("SIGINT", ignore);
  }
}
