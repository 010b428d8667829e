import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { findAccount } from "../../../base/mod.ts";

const IS_ROOT = Deno.uid() === 0;
const LOW_PORT = 623;

/**
 * Calls becomeUser() in a child process, because it cannot be undone. Reports the credentials of that process's
 * threads and of a program that it starts, and whether it can read root's file and listen on a privileged port.
 */
const PROGRAM = `
const [moduleUrl, account, lowPorts, port, secret] = Deno.args;
const { becomeUser } = await import(moduleUrl);
becomeUser(JSON.parse(account), { lowPorts: lowPorts === "true" });
const fieldsOf = (text) => Object.fromEntries(
  [...text.matchAll(/^(Uid|Gid|Groups|CapInh|CapPrm|CapEff|CapAmb):\\s*(.*)$/gm)].map(([, key, value]) => [key, value.trim()]),
);
const tasks = [...Deno.readDirSync("/proc/self/task")].map(({ name }) =>
  fieldsOf(Deno.readTextFileSync("/proc/self/task/" + name + "/status")));
const attempt = (run) => {
  try { run(); return "done"; } catch (error) { return error.name; }
};
const listen = () => Deno.listen({ hostname: "127.0.0.1", port: Number(port) }).close();
const later = new Worker("data:text/javascript," + encodeURIComponent(
  "self.postMessage((() => { try { Deno.listen({ hostname: '127.0.0.1', port: " + port + " }).close(); return 'done'; } catch (error) { return error.name; } })())"
), { type: "module" });
const inThread = await new Promise((resolve) => later.onmessage = ({ data }) => resolve(data));
later.terminate();
const child = new Deno.Command("cat", { args: ["/proc/self/status"] }).outputSync();
const spy = new Deno.Command("cat", { args: ["/proc/" + Deno.pid + "/environ"] }).outputSync();
console.log(JSON.stringify({
  tasks,
  own: fieldsOf(Deno.readTextFileSync("/proc/thread-self/status")),
  child: fieldsOf(new TextDecoder().decode(child.stdout)),
  secret: attempt(() => Deno.readTextFileSync(secret)),
  listens: attempt(listen),
  inThread,
  isSpiedOn: spy.success,
}));
`;

interface Credentials {
  readonly Uid: string;
  readonly Gid: string;
  readonly Groups: string;
  readonly CapInh: string;
  readonly CapPrm: string;
  readonly CapEff: string;
  readonly CapAmb: string;
}

interface Report {
  readonly tasks: readonly Credentials[];
  readonly own: Credentials;
  readonly child: Credentials;
  readonly secret: string;
  readonly listens: string;
  readonly inThread: string;
  readonly isSpiedOn: boolean;
}

async function runAs(name: string, { lowPorts }: { lowPorts: boolean }): Promise<Report> {
  const root = await Deno.makeTempDir({ prefix: "pgraft-user-" });
  try {
    const [program, secret] = [join(root, "program.js"), join(root, "secret")];
    await Deno.writeTextFile(program, PROGRAM);
    await Deno.writeTextFile(secret, "root's own", { mode: 0o600 });
    const moduleUrl = new URL("./user.ts", import.meta.url).href;
    const account = JSON.stringify(findAccount(name));
    const programArgs = [moduleUrl, account, String(lowPorts), String(LOW_PORT), secret];
    const { stdout, stderr } = await new Deno.Command(Deno.execPath(), { args: ["run", "-A", program, ...programArgs] })
      .output();
    const text = new TextDecoder().decode(stdout);
    if (text === "") throw new Error(new TextDecoder().decode(stderr));
    return JSON.parse(text);
  } finally {
    await Deno.remove(root, { recursive: true });
  }
}

/** The groups that the system gives a user, as `/proc` lists them. */
async function groupsOf(name: string): Promise<string> {
  const { stdout } = await new Deno.Command("id", { args: ["-G", name] }).output();
  const groups = new TextDecoder().decode(stdout).trim().split(" ").map(Number);
  return groups.sort((a, b) => a - b).join(" ");
}

// Capability sets, as /proc shows them.
const NO_CAPABILITIES = "0".repeat(16);
const CAP_NET_BIND_SERVICE = "400".padStart(16, "0");

Deno.test({
  name: "becomeUser() switches all threads to the user and its groups, and drops all capabilities",
  ignore: !IS_ROOT,
  async fn(): Promise<void> {
    const account = findAccount("postgres") ?? findAccount("nobody");
    if (account === null) throw new Error("There is no user to become");
    const { name, uid, gid } = account;
    const expected: Credentials = {
      // The real, effective, saved and file system IDs.
      Uid: Array(4).fill(uid).join("\t"),
      Gid: Array(4).fill(gid).join("\t"),
      Groups: await groupsOf(name),
      CapInh: NO_CAPABILITIES,
      CapPrm: NO_CAPABILITIES,
      CapEff: NO_CAPABILITIES,
      CapAmb: NO_CAPABILITIES,
    };
    // Many containers let every user bind low ports.
    const firstUnprivilegedPort = await Deno.readTextFile("/proc/sys/net/ipv4/ip_unprivileged_port_start");
    const lowPort = Number(firstUnprivilegedPort) > LOW_PORT ? "PermissionDenied" : "done";

    const report = await runAs(name, { lowPorts: false });

    assertEquals(report, {
      tasks: report.tasks.map(() => expected),
      own: expected,
      child: expected,
      secret: "PermissionDenied",
      listens: lowPort,
      inThread: lowPort,
      isSpiedOn: false,
    });
  },
});

Deno.test({
  name: "becomeUser() with lowPorts keeps CAP_NET_BIND_SERVICE for later threads, but not for child processes",
  ignore: !IS_ROOT,
  async fn(): Promise<void> {
    const { own, child, ...report } = await runAs("nobody", { lowPorts: true });

    assertEquals([own.CapPrm, own.CapEff], [CAP_NET_BIND_SERVICE, CAP_NET_BIND_SERVICE]);
    assertEquals([child.CapPrm, child.CapEff], [NO_CAPABILITIES, NO_CAPABILITIES]);
    assertEquals([report.listens, report.inThread], ["done", "done"]);
    assertEquals([report.secret, report.isSpiedOn], ["PermissionDenied", false]);
  },
});
