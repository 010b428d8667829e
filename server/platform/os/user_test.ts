// becomeUser() drops root's privileges. That cannot be undone, so a child process calls it, and reports what it can
// still do. The steps of a test examine one such report. The tests run only as root.
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { findAccount, type OsAccount, present } from "../../../base/mod.ts";

const ONLY_AS_ROOT = { ignore: Deno.uid() !== 0 };
/** A port below 1024, which normally only root may listen on. */
const LOW_PORT = 623;
// Capability sets, as /proc shows them.
const NO_CAPABILITIES = "0".repeat(16);
/** Only bit 10, the capability to listen on low ports. */
const CAP_NET_BIND_SERVICE = "400".padStart(16, "0");

/** The fields of /proc/PID/status with the IDs, and the inheritable, permitted, effective and ambient capabilities. */
type Credentials = Record<"Uid" | "Gid" | "Groups" | "CapInh" | "CapPrm" | "CapEff" | "CapAmb", string>;

/** What {@linkcode PROGRAM} prints. The outcome of an attempt is "done", or the name of its error. */
interface Report {
  readonly allThreads: readonly Credentials[];
  readonly callingThread: Credentials;
  readonly child: Credentials;
  readonly readRootFile: string;
  readonly listen: string;
  readonly listenInNewThread: string;
  readonly canChildReadEnvironment: boolean;
}

const PROGRAM = String.raw`
import { becomeUser } from "${new URL("./user.ts", import.meta.url)}";

const { account, lowPorts, rootFile } = JSON.parse(Deno.args[0]);
becomeUser(account, { lowPorts });

function attempt(run) {
  try { run(); return "done"; } catch (error) { return error.name; }
}
function listen() {
  Deno.listen({ hostname: "127.0.0.1", port: ${LOW_PORT} }).close();
}
async function listenInNewThread() {
  const source = "self.postMessage((" + attempt + ")(" + listen + "))";
  const worker = new Worker("data:text/javascript," + encodeURIComponent(source), { type: "module" });
  const { data } = await new Promise((resolve) => worker.onmessage = resolve);
  worker.terminate();
  return data;
}
function parseCredentials(status) {
  const fields = status.matchAll(/^(Uid|Gid|Groups|CapInh|CapPrm|CapEff|CapAmb):\s*(.*)$/gm);
  return Object.fromEntries(fields.map(([, key, value]) => [key, value.trim()]));
}
const readCredentials = (task) => parseCredentials(Deno.readTextFileSync(task + "/status"));
const cat = (path) => new Deno.Command("cat", { args: [path] }).outputSync();

console.log(JSON.stringify({
  allThreads: [...Deno.readDirSync("/proc/self/task")].map(({ name }) => readCredentials("/proc/self/task/" + name)),
  listenInNewThread: await listenInNewThread(),
  child: parseCredentials(new TextDecoder().decode(cat("/proc/self/status").stdout)),
  canChildReadEnvironment: cat("/proc/" + Deno.pid + "/environ").success,
  callingThread: readCredentials("/proc/thread-self"),
  readRootFile: attempt(() => Deno.readTextFileSync(rootFile)),
  listen: attempt(listen),
}));
`;

Deno.test("becomeUser()", ONLY_AS_ROOT, async (t) => {
  const account = present(findAccount("postgres") ?? findAccount("nobody"), "a user to become");
  // The user's IDs and groups, and no capabilities.
  const plain = await plainCredentialsOf(account);

  const report = await runAs(account, { lowPorts: false });

  await t.step("gives every thread the user's plain credentials", () => {
    assertEquals(report.callingThread, plain);
    for (const thread of report.allThreads) assertEquals(thread, plain);
  });

  await t.step("gives child processes the user's plain credentials", () => {
    assertEquals(report.child, plain);
  });

  await t.step("loses access to root's files", () => {
    assertEquals(report.readRootFile, "PermissionDenied");
  });

  await t.step("loses access to privileged ports", async () => {
    // Many containers let every user listen on low ports.
    const firstUnprivilegedPort = await Deno.readTextFile("/proc/sys/net/ipv4/ip_unprivileged_port_start");
    const expected = Number(firstUnprivilegedPort) > LOW_PORT ? "PermissionDenied" : "done";

    assertEquals(report.listen, expected);
    assertEquals(report.listenInNewThread, expected);
  });

  await t.step("hides its environment from the user's other processes", () => {
    assertEquals(report.canChildReadEnvironment, false);
  });
});

Deno.test("becomeUser() with lowPorts", ONLY_AS_ROOT, async (t) => {
  const report = await runAs(present(findAccount("nobody"), "the user nobody"), { lowPorts: true });

  await t.step("keeps only CAP_NET_BIND_SERVICE", () => {
    assertEquals(report.callingThread.CapPrm, CAP_NET_BIND_SERVICE);
    assertEquals(report.callingThread.CapEff, CAP_NET_BIND_SERVICE);
  });

  await t.step("passes no capability to child processes", () => {
    assertEquals(report.child.CapPrm, NO_CAPABILITIES);
    assertEquals(report.child.CapEff, NO_CAPABILITIES);
  });

  await t.step("keeps access to privileged ports, also in new threads", () => {
    assertEquals(report.listen, "done");
    assertEquals(report.listenInNewThread, "done");
  });

  await t.step("loses access to root's files", () => {
    assertEquals(report.readRootFile, "PermissionDenied");
  });

  await t.step("hides its environment from the user's other processes", () => {
    assertEquals(report.canChildReadEnvironment, false);
  });
});

/** Runs {@linkcode PROGRAM}, which passes both arguments to becomeUser(). */
async function runAs(account: OsAccount, { lowPorts }: { lowPorts: boolean }): Promise<Report> {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-user-" });
  try {
    const program = join(directory, "program.js");
    const rootFile = join(directory, "secret");
    await Deno.writeTextFile(program, PROGRAM);
    await Deno.writeTextFile(rootFile, "root's own", { mode: 0o600 });
    const args = ["run", "-A", program, JSON.stringify({ account, lowPorts, rootFile })];
    const { stdout, stderr } = await new Deno.Command(Deno.execPath(), { args }).output();
    if (stdout.length === 0) throw new Error(new TextDecoder().decode(stderr));
    return JSON.parse(new TextDecoder().decode(stdout));
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
}

/** The credentials of a process that runs as this user, with the user's groups and without capabilities. */
async function plainCredentialsOf({ name, uid, gid }: OsAccount): Promise<Credentials> {
  const { stdout } = await new Deno.Command("id", { args: ["-G", name] }).output();
  const groups = new TextDecoder().decode(stdout).trim().split(" ").map(Number);
  return {
    // The real, effective, saved and file system IDs.
    Uid: Array(4).fill(uid).join("\t"),
    Gid: Array(4).fill(gid).join("\t"),
    Groups: groups.sort((a, b) => a - b).join(" "),
    CapInh: NO_CAPABILITIES,
    CapPrm: NO_CAPABILITIES,
    CapEff: NO_CAPABILITIES,
    CapAmb: NO_CAPABILITIES,
  };
}
