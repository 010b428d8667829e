// `pgraft demo` starts a throwaway cluster of three nodes with a client that writes rows, and lets the user break it.
// The tests run it in three ways: with --check, interactively in tmux, and from its web UI in Chromium. The steps of a
// test share one demo and run in order. The epoch starts at 1, and rises with each change of primary.

import { assert, assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import { listNames, sendSignal } from "../../../base/mod.ts";
import { startBrowser } from "../../kits/browser/browser.ts";
import { scriptErrors } from "../../kits/browser/page_kit.ts";
import { type ManagedProcess, startProcess, until } from "../../kits/nodes/mod.ts";
import { commandLineOf, processesNaming } from "../../kits/postgres/mod.ts";
import { hasProgram } from "../../kits/programs.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { orderedSteps } from "../../kits/steps.ts";

const DEMO_COMMAND = [Deno.execPath(), "run", "-A", join(REPOSITORY_ROOT, "main.ts"), "demo"];
const WAIT_MS = 60_000;
/** The check writes at least 100 rows before it kills the primary, and 100 after. */
const MIN_CHECK_ROWS = 200;
const NOBODY_UID = 65534;

/** Provides a TMPDIR for the demo, and ends the test with a step that asserts that nothing is left in it. */
async function withDemoDirectory(t: Deno.TestContext, run: (root: string) => Promise<void>): Promise<void> {
  // No prefix: the demo does not use a TMPDIR that is too long for its sockets.
  const root = await Deno.makeTempDir();
  try {
    await Deno.chmod(root, 0o711);
    await run(root);
    await t.step("leaves no file or process behind", async () => {
      assertEquals(await listNames(root), []);
      assertEquals(processesNaming(root), []);
    });
  } finally {
    await Deno.remove(root, { recursive: true });
  }
}

function startDemo([command = "", ...args]: readonly string[], env: Record<string, string>): ManagedProcess {
  return startProcess({ name: "demo", command, args, env });
}

/** Hides the installed PostgreSQL behind the empty directory $0, hides the user `postgres`, and runs its arguments. */
const WITHOUT_POSTGRES = `
for each in /usr/lib/postgresql /usr/local/pgsql; do [ -d "$each" ] && mount --bind "$0" "$each"; done
users=$(mktemp) && grep -v '^postgres:' /etc/passwd >"$users" && chmod 644 "$users" &&
  mount --bind "$users" /etc/passwd && rm "$users"
exec "$@"`;

/** Returns a command that runs `demo --check --json` where it finds no PostgreSQL, and whether that uses the script. */
async function checkWithoutPostgres(root: string): Promise<{ command: string[]; isUserHidden: boolean }> {
  const empty = await Deno.makeTempDir({ prefix: "pgraft-empty-" });
  addEventListener("unload", () => Deno.removeSync(empty, { recursive: true }));
  const unshareArgs = ["-m", "sh", "-c", WITHOUT_POSTGRES, empty];
  const check = [...DEMO_COMMAND, "--check", "--json"];

  const { success } = await new Deno.Command("unshare", { args: [...unshareArgs, "true"], stderr: "null" }).output();
  if (success && !root.includes(" ")) return { command: ["unshare", ...unshareArgs, ...check], isUserHidden: true };
  // If mount namespaces are unavailable, request a version that is unlikely to be installed.
  return { command: [...check, "--postgres", "16"], isUserHidden: false };
}

Deno.test("demo --check", (t) =>
  withDemoDirectory(t, async (root) => {
    const { command, isUserHidden } = await checkWithoutPostgres(root);
    const path = Deno.env.get("PATH") ?? "";
    const pathWithoutPostgres = path.split(":").filter((folder) => !folder.includes("postgresql")).join(":");
    const env = { TMPDIR: root, NO_COLOR: "1" };

    await using withoutPostgres = startDemo(command, { ...env, PATH: pathWithoutPostgres });
    await using withPostgres = startDemo([...DEMO_COMMAND, "--check"], { ...env, PATH: path });
    await Promise.all([withoutPostgres.ended, withPostgres.ended]);
    // The JSON is the part of the output from a line "{" to a line "}".
    const report = JSON.parse(/^\{\n[^]*^\}\n/m.exec(withoutPostgres.output())?.[0] ?? "{}");

    await t.step("passes while another demo runs", async () => {
      assertEquals((await withPostgres.ended).code, 0, withPostgres.output());
      assertMatch(withPostgres.output(), /Check passed: node\d is the primary/);
    });

    await t.step("passes with PostgreSQL from npm if none is installed", async () => {
      assertEquals((await withoutPostgres.ended).code, 0, withoutPostgres.output());
      assertMatch(report.postgresql, /^PostgreSQL \d+\.\d+ from npm$/);
      assertEquals(report.ok, true);
      assertEquals(report.problems, []);
    });

    if (isUserHidden) {
      await t.step("runs PostgreSQL as nobody if the user postgres does not exist", () => {
        assertMatch(withoutPostgres.output(), /user postgres does not exist; running PostgreSQL as nobody, in \//);
      });
    }

    await t.step("finds every acknowledged row exactly once", () => {
      assert(report.rows_acknowledged >= MIN_CHECK_ROWS);
      assertEquals(report.rows_lost, 0);
      assertEquals(report.rows_twice, 0);
    });

    await t.step("fails over once, to another node", () => {
      assertEquals(report.epoch, 2);
      assertNotEquals(report.primary, report.killed);
    });
  }));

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

/** Replaces what differs between runs with placeholders, such as T for a duration and N for a number of rows. */
function maskVariableText(line: string): string {
  return line
    .replaceAll(/\/\S*pgraft-demo-[0-9a-f]+/g, "DIR")
    .replaceAll(/127\.0\.0\.1:\d+/g, "HOST")
    .replaceAll(/demo:[0-9a-f]+@/g, "demo:PASSWORD@")
    .replaceAll(/\d+ rows/g, "N rows")
    .replaceAll(/\d+\.\d\d s\b/g, "T")
    .replaceAll(/PostgreSQL \d+\.\d+ from \S+/g, "PostgreSQL VERSION")
    .trimEnd();
}

/** Runs the demo in tmux. A failure is reported with the screen's content. */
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
  return lines.filter((line) => NODE_ROW.test(line)).map((line) => {
    const [_id, pgraft, role, state] = line.split(/ {2,}/);
    return `${pgraft} ${role} ${state}`;
  }).sort();
}

async function currentEpoch(root: string): Promise<unknown> {
  const directory = (await listNames(root)).find((name) => name.startsWith("pgraft-demo-"));
  assert(directory);
  const path = join(root, directory, "node1", "api.sock");
  using client = Deno.createHttpClient({ proxy: { transport: "unix", path } });
  const response = await fetch("http://localhost/v1/cluster", { client });
  return (await response.json()).primary?.epoch;
}

// Rows as `nodeRows()` returns them. A node that does not answer has "-" as its role and state.
const PRIMARY = "running primary running";
const STANDBY = "running standby streaming";
const HEALTHY = [PRIMARY, STANDBY, STANDBY];
const NO_ROWS_LOST = /N rows .*, none lost$/;

/** Waits until the screen has these node rows and a line that matches `message`. Returns its lines. */
function untilShown(screen: Screen, rows: readonly string[], message: RegExp): Promise<string[]> {
  return until(async () => {
    const lines = await screen.read();
    assertEquals(nodeRows(lines), rows);
    return lines.some((line) => message.test(line)) ? lines : null;
  }, { what: `the terminal shows ${message}`, timeoutMs: WAIT_MS });
}

/** The screen of a healthy cluster. N, HOST, DIR, PASSWORD and VERSION are placeholders from `maskVariableText()`. */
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

async function testKeys(t: Deno.TestContext, root: string, screen: Screen): Promise<void> {
  const step = orderedSteps(t);

  await step("shows a healthy cluster at first", async () => {
    const lines = await untilShown(screen, HEALTHY, NO_ROWS_LOST);

    assertHealthyScreen(lines);
  });

  await step("kills the primary on k", async () => {
    await screen.press("k");

    const message = /^ {2}node\d was killed: T without writes; node\d is now the primary$/;
    await untilShown(screen, ["killed - -", PRIMARY, STANDBY], message);
  });

  await step("brings the killed node back as a standby on b", async () => {
    await screen.press("b");

    await untilShown(screen, HEALTHY, /^ {2}node\d was restarted: T without writes; node\d is still the primary$/);
  });

  await step("freezes the primary on f", async () => {
    await screen.press("f");

    const message = /^ {2}node\d was frozen: T without writes; node\d is now the primary$/;
    await untilShown(screen, ["frozen - -", PRIMARY, STANDBY], message);
  });

  await step("thaws the frozen node as a standby on t", async () => {
    await screen.press("t");

    await untilShown(screen, HEALTHY, /^ {2}node\d was thawed: T without writes; node\d is still the primary$/);
  });

  await step("switches over on s", async () => {
    await screen.press("s");

    const message = /^ {2}switchover kept an open session: T without writes; node\d is now the primary$/;
    await untilShown(screen, HEALTHY, message);
  });

  await step("has lost no row", () => untilShown(screen, HEALTHY, NO_ROWS_LOST));

  await step("has changed the primary exactly once for each of k, f and s", async () => {
    // The first epoch, and one more for each of the three keys.
    assertEquals(await currentEpoch(root), 1 + 3);
  });

  await step("explains on t that there is nothing to thaw", async () => {
    await screen.press("t");

    await untilShown(screen, HEALTHY, /^No node is frozen$/);
  });

  await step("exits on Ctrl-C", async () => {
    await screen.press("C-c");

    // 130 is the exit code for SIGINT.
    await until(async () => /removed the demo's files\s+ended with 130/.exec((await screen.read()).join("\n")), {
      what: "the demo has ended",
      timeoutMs: WAIT_MS,
    });
  });
}

Deno.test("the demo in a terminal", { ignore: !hasProgram("tmux") }, async (t) => {
  await withDemoDirectory(t, (root) => inTerminal(root, (screen) => testKeys(t, root, screen)));
});

/** Returns the HTTP status that another user of the machine gets. Bash sends the request, and prints that word. */
async function statusForNobody(url: string): Promise<string> {
  const script = `exec 3<>/dev/tcp/127.0.0.1/${new URL(url).port}
    printf 'GET / HTTP/1.1\\r\\nhost: a\\r\\n\\r\\n' >&3; read -r _ status _ <&3; printf %s "$status"`;
  const { stdout } = await new Deno.Command("bash", { args: ["-c", script], uid: NOBODY_UID, cwd: "/" }).output();
  return new TextDecoder().decode(stdout);
}

/** Starts a demo whose browser is a script that records the URL. Disposal interrupts the demo, and waits for it. */
async function startDemoWithFakeBrowser(root: string): Promise<{ untilOpened(): Promise<string> } & AsyncDisposable> {
  const [fakeBrowser, urlFile] = [join(root, "opener"), join(root, "asked")];
  await Deno.writeTextFile(fakeBrowser, `#!/bin/sh\necho "$@" >'${urlFile}'\n`, { mode: 0o700 });
  const demo = startDemo(DEMO_COMMAND, { TMPDIR: root, BROWSER: fakeBrowser });
  return {
    untilOpened: () =>
      until(async () => /^.+(?=\n$)/.exec(await Deno.readTextFile(urlFile))?.[0] ?? null, {
        what: "the demo starts a browser",
        timeoutMs: 2 * WAIT_MS,
      }),
    async [Symbol.asyncDispose](): Promise<void> {
      demo.signal("SIGINT");
      await demo.ended;
      for (const path of [fakeBrowser, urlFile]) await Deno.remove(path).catch(() => {});
    },
  };
}

async function sendHalfARequest(url: string): Promise<Deno.Conn> {
  const conn = await Deno.connect({ hostname: "127.0.0.1", port: Number(new URL(url).port) });
  await conn.write(new TextEncoder().encode("GET / HTTP/1.1\r\n"));
  return conn;
}

Deno.test("the demo in a browser", { ignore: !hasProgram("chromium") }, (t) =>
  withDemoDirectory(t, async (root) => {
    const step = orderedSteps(t);
    await using browser = await startBrowser();
    using outlivingDemo = new DisposableStack();
    await using demo = await startDemoWithFakeBrowser(root);
    const url = await demo.untilOpened();

    // Every user of the machine can read a browser's command line.
    await step("is opened without a token in the URL", () => {
      assertMatch(url, /^http:\/\/127\.0\.0\.1:\d+\/$/);
    });

    // Only root can act as another user.
    if (Deno.uid() === 0) {
      await step("is forbidden to another user of the machine", async () => {
        assertEquals(await statusForNobody(url), "403");
      });
    }

    // This connection stays open, and must not keep the demo from ending.
    outlivingDemo.use(await sendHalfARequest(url));
    const tab = await browser.openTab();
    await tab.goTo(url);

    await step("has a button that kills the primary", async () => {
      await tab.click("button", "Kill the primary");

      await tab.untilText(
        ".demo",
        /none lost\. Most recently, node\d was killed: [\d.]+ s without writes; node\d is now the primary/,
      );
    });

    await step("has a button that recovers the killed node", async () => {
      await tab.click("button", "Recover the node");

      await tab.untilText(".summary", "Survives the loss of one node.");
    });

    await step("has raised no script error", () => {
      assertEquals(scriptErrors(tab), []);
    });
  }));
