import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import manifest from "../deno.json" with { type: "json" };
import { freePort } from "../tests/kits/base/ports.ts";
import { startFakeNode } from "../tests/kits/cli/cli_kit.ts";
import { wordingOf } from "../tests/wording/mod.ts";
import { COMMAND_LINE } from "../tests/wording/patterns/command_line.ts";

const assertWording = wordingOf(import.meta.url);

const PROGRAM = join(import.meta.dirname ?? ".", "..", "main.ts");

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

Deno.test("pgraft --version prints the versions of pgraft and Deno, and the platform", async () => {
  const { code, out, err } = await pgraft(["--version"]);

  assertEquals([code, err], [0, ""]);
  assertMatch(out, /^pgraft \S+ \(deno \d+\.\d+\.\d+, \w+ \w+\)\n$/);
  assertStringIncludes(out, manifest.version);
});

Deno.test("pgraft exits 2 for an unknown command and names the nearest", async (t) => {
  const { code, out, err } = await pgraft(["sevre"]);

  assertEquals([code, out], [2, ""]);
  await assertWording(t, err);
});

Deno.test("pgraft ctl reaches a node from a process of its own", async () => {
  await using node = startFakeNode(() => Response.json({ value: "v" }));
  const { code, out } = await pgraft(["ctl", "kv", "get", "k"], { PGRAFT_API: node.api });

  assertEquals([code, out], [0, "v"]);
});

Deno.test("pgraft ctl exits 1 when no node is listening", async () => {
  const { code } = await pgraft(["ctl", "status"], { PGRAFT_API: `127.0.0.1:${freePort()}` });

  assertEquals(code, 1);
});

const hasScript = await Deno.stat("/usr/bin/script").then(() => true, () => false);

/** Runs the program on a terminal. */
async function onTerminal(env: Readonly<Record<string, string>>): Promise<string> {
  const { stdout } = await new Deno.Command("/usr/bin/script", {
    args: ["-qec", `"${Deno.execPath()}" run -A "${PROGRAM}" ctl`, "/dev/null"],
    env: { TERM: "xterm", NO_COLOR: "", ...env },
    stdin: "null",
  }).output();
  return new TextDecoder().decode(stdout);
}

Deno.test({
  name: "pgraft uses colors on a terminal, except with NO_COLOR or TERM=dumb",
  ignore: !hasScript,
  fn: async () => {
    assertStringIncludes(await onTerminal({}), `\x1b[1m${COMMAND_LINE.usageHeading}`);
    assertEquals((await onTerminal({ NO_COLOR: "1" })).includes("\x1b"), false);
    assertEquals((await onTerminal({ TERM: "dumb" })).includes("\x1b"), false);
  },
});

Deno.test("pgraft uses no colors in a pipe", async () => {
  const { out } = await pgraft(["ctl"], { TERM: "xterm" });

  assertEquals(out.includes("\x1b"), false);
});

Deno.test("pgraft exits 130 on Ctrl-C", async () => {
  await using node = startFakeNode(() => Response.json({ nodes: [] }));
  const child = new Deno.Command(Deno.execPath(), {
    args: ["run", "-A", PROGRAM, "ctl", "node", "list", "-w0.05"],
    env: { PGRAFT_API: node.api },
    stdin: "null",
    stdout: "piped",
  }).spawn();
  let text = "";
  let isInterrupted = false;
  for await (const chunk of child.stdout) {
    text += new TextDecoder().decode(chunk);
    // The first line of output shows that the signal handler is installed.
    if (!isInterrupted && text.includes("\n")) {
      isInterrupted = true;
      child.kill("SIGINT");
    }
  }
  const { code } = await child.status;

  assertEquals(code, 130);
  assertEquals(JSON.parse(text.split("\n")[0] ?? "").nodes, []);
});

Deno.test("pgraft exits 141, as for SIGPIPE, when its output pipe is closed", async () => {
  await using node = startFakeNode(() => Response.json({ nodes: [] }));
  const child = new Deno.Command(Deno.execPath(), {
    args: ["run", "-A", PROGRAM, "ctl", "node", "list", "-w0.05"],
    env: { PGRAFT_API: node.api },
    stdin: "null",
    stdout: "piped",
    stderr: "piped",
  }).spawn();
  await child.stdout.cancel();
  const { code, stderr } = await child.output();

  assertEquals([code, new TextDecoder().decode(stderr)], [141, ""]);
});
