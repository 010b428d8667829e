// Tests pgraft as a process of its own: its output, colors and exit codes. `assertWording()` compares a whole text with
// its snapshot.

import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import manifest from "../deno.json" with { type: "json" };
import { freePort } from "../tests/kits/base/ports.ts";
import { startFakeNode } from "../tests/kits/cli/cli_kit.ts";
import { wordingOf } from "../tests/wording/mod.ts";
import { COMMAND_LINE } from "../tests/wording/patterns/command_line.ts";

const assertWording = wordingOf(import.meta.url);

const PROGRAM = join(import.meta.dirname ?? ".", "..", "main.ts");

const ESCAPE = "\x1b";
const BOLD = `${ESCAPE}[1m`;

interface ProcessResult {
  readonly code: number;
  readonly out: string;
  readonly err: string;
}

/** Runs the program as a process of its own. */
async function pgraft(args: readonly string[], env: Readonly<Record<string, string>> = {}): Promise<ProcessResult> {
  const { code, stdout, stderr } = await new Deno.Command(Deno.execPath(), {
    args: ["run", "-A", PROGRAM, ...args],
    env: { PGRAFT_API: "", NO_COLOR: "", ...env },
    stdin: "null",
  }).output();
  const decoder = new TextDecoder();
  return { code, out: decoder.decode(stdout), err: decoder.decode(stderr) };
}

/** Starts `pgraft ctl node list --watch`, which prints a line of JSON every 50 ms until it is stopped. */
function startWatching(api: string): Deno.ChildProcess {
  return new Deno.Command(Deno.execPath(), {
    args: ["run", "-A", PROGRAM, "ctl", "node", "list", "-w0.05"],
    env: { PGRAFT_API: api },
    stdin: "null",
    stdout: "piped",
    stderr: "piped",
  }).spawn();
}

/** Reads the first line of a process's output, and leaves the pipe open. */
async function readFirstLine(child: Deno.ChildProcess): Promise<string> {
  let text = "";
  for await (const chunk of child.stdout.values({ preventCancel: true })) {
    text += new TextDecoder().decode(chunk);
    if (text.includes("\n")) break;
  }
  return text.split("\n")[0] ?? "";
}

Deno.test("pgraft --version prints the versions of pgraft and Deno, and the platform", async () => {
  const { code, out, err } = await pgraft(["--version"]);

  assertEquals(code, 0);
  assertEquals(err, "");
  assertMatch(out, /^pgraft \S+ \(deno \d+\.\d+\.\d+, \w+ \w+\)\n$/);
  assertStringIncludes(out, manifest.version);
});

Deno.test("pgraft rejects a misspelled command with a suggestion and exit code 2", async (t) => {
  const { code, out, err } = await pgraft(["sevre"]);

  assertEquals(code, 2);
  assertEquals(out, "");
  assertStringIncludes(err, "did you mean serve");
  await assertWording(t, err);
});

Deno.test("pgraft ctl queries the node in PGRAFT_API", async () => {
  await using node = startFakeNode(() => Response.json({ value: "v" }));

  const { code, out } = await pgraft(["ctl", "kv", "get", "k"], { PGRAFT_API: node.api });

  assertEquals(code, 0);
  assertEquals(out, "v");
});

Deno.test("pgraft ctl exits 1 when no node is listening", async () => {
  const { code } = await pgraft(["ctl", "status"], { PGRAFT_API: `127.0.0.1:${freePort()}` });

  assertEquals(code, 1);
});

const hasScript = await Deno.stat("/usr/bin/script").then(() => true, () => false);

/** Returns the help that `pgraft ctl` prints on a terminal, which script(1) provides. */
async function helpOnTerminal(env: Readonly<Record<string, string>> = {}): Promise<string> {
  const { stdout } = await new Deno.Command("/usr/bin/script", {
    args: ["-qec", `"${Deno.execPath()}" run -A "${PROGRAM}" ctl`, "/dev/null"],
    env: { TERM: "xterm", NO_COLOR: "", ...env },
    stdin: "null",
  }).output();
  return new TextDecoder().decode(stdout);
}

Deno.test("pgraft uses colors on a terminal", { ignore: !hasScript }, async () => {
  assertStringIncludes(await helpOnTerminal(), `${BOLD}${COMMAND_LINE.usageHeading}`);
});

Deno.test("pgraft uses no colors with NO_COLOR", { ignore: !hasScript }, async () => {
  const help = await helpOnTerminal({ NO_COLOR: "1" });

  assertEquals(help.includes(ESCAPE), false);
});

Deno.test("pgraft uses no colors with TERM=dumb", { ignore: !hasScript }, async () => {
  const help = await helpOnTerminal({ TERM: "dumb" });

  assertEquals(help.includes(ESCAPE), false);
});

Deno.test("pgraft uses no colors in a pipe", async () => {
  const { out } = await pgraft(["ctl"], { TERM: "xterm" });

  assertEquals(out.includes(ESCAPE), false);
});

Deno.test("pgraft exits 130 on Ctrl-C", async () => {
  await using node = startFakeNode(() => Response.json({ nodes: [] }));
  const child = startWatching(node.api);
  // The first line of output shows that the signal handler is installed.
  const firstLine = await readFirstLine(child);

  child.kill("SIGINT");
  const { code } = await child.output();

  assertEquals(JSON.parse(firstLine).nodes, []);
  assertEquals(code, 130); // 128 + SIGINT, as in a shell.
});

Deno.test("pgraft exits 141 without a message, as for SIGPIPE, when its output pipe is closed", async () => {
  await using node = startFakeNode(() => Response.json({ nodes: [] }));
  const child = startWatching(node.api);

  await child.stdout.cancel();
  const { code, stderr } = await child.output();

  assertEquals(code, 141); // 128 + SIGPIPE.
  assertEquals(new TextDecoder().decode(stderr), "");
});
