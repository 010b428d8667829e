// Runs `pgraft demo` in three ways: with --check, interactively in tmux, and from its web UI in Chromium.

import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { sendSignal } from "../../../base/mod.ts";
import { startBrowser } from "../../kits/browser/browser.ts";
import { scriptErrors } from "../../kits/browser/page_kit.ts";
import { startProcess, until } from "../../kits/nodes/mod.ts";
import { commandLineOf, processesNaming } from "../../kits/postgres/mod.ts";
import { hasProgram } from "../../kits/programs.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

const NO_ROWS_LOST = /N rows .*, none lost$/;

const DEMO_COMMAND = [Deno.execPath(), "run", "-A", join(REPOSITORY_ROOT, "main.ts"), "demo"];
const WAIT_MS = 60_000;

function isOnPath(program: string): boolean {
  const paths = (Deno.env.get("PATH") ?? "").split(":");
  return paths.some((path) => {
    try {
      return Deno.statSync(join(path, program)).isFile;
    } catch {
      return false;
    }
  });
}

/** Provides a TMPDIR for the demo, and asserts afterwards that no file or process is left. */
async function withTempDirLeftEmpty(run: (root: string) => Promise<void>): Promise<void> {
  // No prefix: the demo does not use a TMPDIR that is too long for its sockets.
  const root = await Deno.makeTempDir();
  try {
    await Deno.chmod(root, 0o711);
    await run(root);
    assertEquals(await namesIn(root), []);
    assertEquals(processesNaming(root), []);
  } finally {
    await Deno.remove(root, { recursive: true });
  }
}

async function namesIn(directory: string): Promise<string[]> {
  return (await Array.fromAsync(Deno.readDir(directory))).map(({ name }) => name);
}

/** A script that hides the installed PostgreSQL and the user `postgres` from a command, with bind mounts. */
const WITHOUT_POSTGRES = `
for each in /usr/lib/postgresql /usr/local/pgsql; do [ -d "$each" ] && mount --bind "$0" "$each"; done
users=$(mktemp) && grep -v '^postgres:' /etc/passwd >"$users" && chmod 644 "$users" &&
  mount --bind "$users" /etc/passwd && rm "$users"
exec "$@"`;

async function commandWithoutPostgres(root: string): Promise<string[]> {
  const empty = await Deno.makeTempDir({ prefix: "pgraft-empty-" });
  addEventListener("unload", () => Deno.removeSync(empty, { recursive: true }));
  const hide = ["unshare", "-m", "sh", "-c", WITHOUT_POSTGRES, empty];
  const { success } = await new Deno.Command("unshare", { args: [...hide.slice(1), "true"], stderr: "null" }).output();
  // If mount namespaces are unavailable, request a version that is unlikely to be installed.
  return success && !root.includes(" ")
    ? [...hide, ...DEMO_COMMAND, "--check", "--json"]
    : [...DEMO_COMMAND, "--check", "--json", "--postgres", "16"];
}

Deno.test("demo --check passes without an installed PostgreSQL, next to another demo, and cleans up", () =>
  withTempDirLeftEmpty(async (root) => {
    const [program = "", ...args] = await commandWithoutPostgres(root);
    const path = (Deno.env.get("PATH") ?? "").split(":").filter((each) => !each.includes("postgresql")).join(":");
    const env = { TMPDIR: root, PATH: path, NO_COLOR: "1" };
    await using withoutPostgres = startProcess({ name: "bare", command: program, args, env });
    const [command = "", ...rest] = DEMO_COMMAND;
    await using withPostgres = startProcess({
      name: "other",
      command,
      args: [...rest, "--check"],
      env: { ...env, PATH: Deno.env.get("PATH") ?? "" },
    });

    const statuses = await Promise.all([withoutPostgres.ended, withPostgres.ended]);
    assertEquals(statuses.map(({ code }) => code), [0, 0], outputOf(withoutPostgres, withPostgres));

    const json = /^\{\n[^]*^\}\n/m.exec(withoutPostgres.output())?.[0] ?? "{}";
    const report = JSON.parse(json);
    if (program === "unshare") {
      assertMatch(withoutPostgres.output(), /user postgres does not exist; running PostgreSQL as nobody, in \//);
    }
    assertMatch(report.postgresql, /^PostgreSQL \d+\.\d+ from npm$/);
    assertEquals([report.ok, report.rows_lost, report.rows_twice, report.problems], [true, 0, 0, []]);
    assert(report.rows_acknowledged >= 200 && report.epoch === 2);
    assert(report.primary !== report.killed);
    assertMatch(withPostgres.output(), /Check passed: node\d is the primary/);
  }));

function outputOf(...processes: { output(): string }[]): string {
  return processes.map((process) => process.output()).join("\n---\n");
}

/** A terminal, and a demo in it. */
interface Screen {
  /** What the terminal shows, with placeholders for numbers, ports and directories. */
  read(): Promise<string[]>;
  press(key: string): Promise<void>;
}

async function tmux(socket: string, ...args: string[]): Promise<string> {
  const { success, stdout, stderr } = await new Deno.Command("tmux", {
    args: ["-f", "/dev/null", "-S", socket, ...args],
  }).output();
  const decoder = new TextDecoder();
  if (success) return decoder.decode(stdout);
  throw new Error(`tmux ${args[0]}: ${decoder.decode(stderr)}`);
}

function maskVariableText(line: string): string {
  return line.replaceAll(/\/\S*pgraft-demo-[0-9a-f]+/g, "DIR").replaceAll(/127\.0\.0\.1:\d+/g, "HOST").replaceAll(
    /demo:[0-9a-f]+@/g,
    "demo:PASSWORD@",
  ).replaceAll(/\d+ rows/g, "N rows").replaceAll(/\d+\.\d\d s\b/g, "T").replaceAll(
    /PostgreSQL \d+\.\d+ from \S+/g,
    "PostgreSQL VERSION",
  ).trimEnd();
}

async function inTerminal(root: string, run: (screen: Screen) => Promise<void>): Promise<void> {
  const socket = join(root, "tmux");
  const words = [...DEMO_COMMAND, "--postgres", "17"].map((word) => `'${word}'`);
  const shell = `TMPDIR='${root}' BROWSER= NO_COLOR=1 ${words.join(" ")}; echo "ended with $?"; sleep 600`;
  await tmux(socket, "new-session", "-d", "-x", "170", "-y", "40", shell);
  const read = async (): Promise<string[]> =>
    (await tmux(socket, "capture-pane", "-p")).split("\n").map(maskVariableText);
  try {
    await run({
      read,
      press: async (key) => {
        await tmux(socket, "send-keys", key);
      },
    });
  } catch (error) {
    const shown = (await read()).join("\n");
    await tmux(socket, "kill-server");
    const left = await killLeftovers(root);
    const text = `The terminal shows\n${shown}\n\nLeft behind:\n${left}`;
    throw new Error(text, { cause: error });
  }
  await tmux(socket, "kill-server");
  assertEquals(await killLeftovers(root), "");
}

/** Waits for the demo's processes to exit, kills those that do not, and returns their command lines. */
async function killLeftovers(root: string): Promise<string> {
  const left = (): number[] => processesNaming(root);
  const what = "everything in the terminal has ended";
  const ended = until(() => left().length === 0 || null, { what });
  const lines = await ended.then(() => [], () => left().map(commandLineOf));
  for (const pid of left()) sendSignal(pid, "SIGKILL");
  await until(() => left().length === 0 || null, { what });
  await Deno.remove(join(root, "tmux")).catch(() => {});
  return lines.join("\n");
}

const NODE_ROW = /^\d +(running|killed|frozen) /;

/** Returns the PGRAFT, ROLE and STATE columns of each node's row, sorted. */
function nodeRows(lines: readonly string[]): string[] {
  return lines.filter((line) => NODE_ROW.test(line)).map((line) => line.split(/ {2,}/).slice(1, 4).join(" ")).sort();
}

async function currentEpoch(root: string): Promise<unknown> {
  const directory = (await namesIn(root)).find((name) => name.startsWith("pgraft-demo-"));
  assert(directory);
  const path = join(root, directory, "node1", "api.sock");
  using client = Deno.createHttpClient({ proxy: { transport: "unix", path } });
  const response = await fetch("http://localhost/v1/cluster", { client });
  return (await response.json()).primary?.epoch;
}

const HEALTHY = ["running primary running", "running standby streaming", "running standby streaming"];

/** Waits until the screen has these node rows and a line that matches `event`. */
async function untilShown(
  screen: Screen,
  what: string,
  rows: readonly string[],
  event: RegExp | null,
): Promise<string[]> {
  return await until(async () => {
    const lines = await screen.read();
    const isShown = JSON.stringify(nodeRows(lines)) === JSON.stringify(rows) &&
      (event === null || lines.some((line) => event.test(line)));
    return isShown ? lines : null;
  }, { what: `the terminal shows ${what}`, timeoutMs: WAIT_MS });
}

/** The lines of the screen when the cluster is healthy. */
const HEALTHY_SCREEN = [
  "pgraft demo: 3 nodes with PostgreSQL VERSION",
  "",
  /^NODE +PGRAFT +ROLE +STATE +RAFT +TIMELINE +LAG +POSTGRESQL$/,
  /^1 +running +(primary|standby) +(running|streaming) +(leader|follower) +\d +(-|\S+ \S+) +HOST$/,
  /^2 +running +(primary|standby) +(running|streaming) +(leader|follower) +\d +(-|\S+ \S+) +HOST$/,
  /^3 +running +(primary|standby) +(running|streaming) +(leader|follower) +\d +(-|\S+ \S+) +HOST$/,
  "",
  "Test client: N rows acknowledged, none lost",
  "",
  "Keys: k kill primary, f freeze primary, t thaw, b bring back killed nodes, s switch over, q quit",
  "",
  "Open the web UI in a browser for the same controls:",
  /^ {2}http:\/\/HOST\/#demo&token=[0-9a-f]{32}$/,
  "",
  "Try, in another terminal:",
  "  psql 'postgresql://demo:PASSWORD@HOST,HOST,HOST/postgres?connect_timeout=5'",
  "  curl -s --unix-socket DIR/node1/api.sock http://localhost/v1/explain",
  "  tail -f DIR/node1.log",
];

function assertHealthyScreen(lines: readonly string[]): void {
  for (const [at, wanted] of HEALTHY_SCREEN.entries()) {
    const line = lines[at] ?? "";
    if (typeof wanted === "string") assertEquals(line, wanted);
    else assertMatch(line, wanted);
  }
}

Deno.test({
  name: "the terminal demo shows the effect of each key, and exits on Ctrl-C",
  ignore: !isOnPath("tmux"),
  fn: () =>
    withTempDirLeftEmpty((root) =>
      inTerminal(root, async (screen) => {
        const wait = (what: string, rows: string[], event: RegExp | null) => untilShown(screen, what, rows, event);
        assertHealthyScreen(await wait("a healthy cluster", HEALTHY, NO_ROWS_LOST));

        const left = HEALTHY.slice(0, 2);
        await screen.press("k");
        await wait(
          "a killed primary and its successor",
          ["killed - -", ...left],
          /^ {2}node\d was killed: T without writes; node\d is now the primary$/,
        );

        await screen.press("b");
        await wait(
          "the restarted node",
          HEALTHY,
          /^ {2}node\d was restarted: T without writes; node\d is still the primary$/,
        );

        await screen.press("f");
        await wait(
          "a frozen primary and its successor",
          ["frozen - -", ...left],
          /^ {2}node\d was frozen: T without writes; node\d is now the primary$/,
        );

        await screen.press("t");
        await wait(
          "the thawed node as a standby",
          HEALTHY,
          /^ {2}node\d was thawed: T without writes; node\d is still the primary$/,
        );

        await screen.press("s");
        await wait(
          "another primary",
          HEALTHY,
          /^ {2}switchover kept an open session: T without writes; node\d is now the primary$/,
        );
        await wait("that no row was lost", HEALTHY, NO_ROWS_LOST);
        assertEquals(await currentEpoch(root), 4, "kill, freeze and switchover each change the primary exactly once");

        await screen.press("t");
        await wait("that there is nothing to thaw", HEALTHY, /^No node is frozen$/);

        await screen.press("C-c");
        await until(async () => {
          const text = (await screen.read()).join("\n");
          return /removed the demo's files\s+ended with 130/.test(text) || null;
        }, { what: "the demo has ended", timeoutMs: WAIT_MS });
      })
    ),
});

/** The HTTP status that another user of the machine gets. */
async function statusForNobody(address: string): Promise<string> {
  const script = `exec 3<>/dev/tcp/127.0.0.1/${new URL(address).port}
    printf 'GET / HTTP/1.1\\r\\nhost: a\\r\\n\\r\\n' >&3; read -r _ status _ <&3; printf %s "$status"`;
  const { stdout } = await new Deno.Command("bash", { args: ["-c", script], uid: 65534, cwd: "/" }).output();
  return new TextDecoder().decode(stdout);
}

Deno.test({
  name: "the demo opens its web UI without a token in the URL, and a button there kills the primary",
  ignore: !hasProgram("chromium"),
  fn: () =>
    withTempDirLeftEmpty(async (root) => {
      await using browser = await startBrowser();
      using held = new DisposableStack();
      const [opener, openedUrlFile] = [join(root, "opener"), join(root, "asked")];
      await Deno.writeTextFile(opener, `#!/bin/sh\necho "$@" >'${openedUrlFile}'\n`, { mode: 0o700 });
      const [command = "", ...args] = DEMO_COMMAND;
      const demo = startProcess({ name: "demo", command, args, env: { TMPDIR: root, BROWSER: opener } });
      try {
        const address = await until(
          async () => /^http:\/\/127\.0\.0\.1:\d+\/(?=\n$)/.exec(await Deno.readTextFile(openedUrlFile))?.[0] ?? null,
          { what: "the demo starts a browser", timeoutMs: 2 * WAIT_MS },
        );
        if (Deno.uid() === 0) {
          assertEquals(await statusForNobody(address), "403");
        }

        // Half a request must not keep the demo from ending.
        const unauthenticated = held.use(
          await Deno.connect({ hostname: "127.0.0.1", port: Number(new URL(address).port) }),
        );
        await unauthenticated.write(new TextEncoder().encode("GET / HTTP/1.1\r\n"));

        const tab = await browser.openTab();
        await tab.goTo(address);
        await tab.click("button", "Kill the primary");
        await tab.untilText(
          ".demo",
          /none lost\. Most recently, node\d was killed: [\d.]+ s without writes; node\d is now the primary/,
        );

        await tab.click("button", "Recover the node");
        await tab.untilText(".summary", "Survives the loss of one node.");
        assertEquals(scriptErrors(tab), []);
      } finally {
        demo.signal("SIGINT");
        await demo.ended;
        for (const path of [opener, openedUrlFile]) {
          await Deno.remove(path).catch(() => {});
        }
      }
    }),
});
