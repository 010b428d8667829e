import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { findAccount } from "../../../base/mod.ts";

const IS_ROOT = Deno.uid() === 0;
const LOW_PORT = 623;

/**
 * A process that becomes another user for good, as this one must not: then a thread that starts later, and a
 * program that it starts, say who they are.
 */
const PROGRAM = `
const [door, account, lowPorts, port, secret] = Deno.args;
const { becomeUser } = await import(door);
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

interface Said {
  readonly tasks: readonly Credentials[];
  readonly own: Credentials;
  readonly child: Credentials;
  readonly secret: string;
  readonly listens: string;
  readonly inThread: string;
  readonly isSpiedOn: boolean;
}

async function become(name: string, lowPorts: boolean): Promise<Said> {
  const root = await Deno.makeTempDir({ prefix: "pgraft-user-" });
  try {
    const [program, secret] = [join(root, "program.js"), join(root, "secret")];
    await Deno.writeTextFile(program, PROGRAM);
    await Deno.writeTextFile(secret, "root's own", { mode: 0o600 });
    const door = new URL("./user.ts", import.meta.url).href;
    const account = JSON.stringify(findAccount(name));
    const words = [door, account, String(lowPorts), String(LOW_PORT), secret];
    const { stdout, stderr } = await new Deno.Command(Deno.execPath(), { args: ["run", "-A", program, ...words] })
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

const NO_RIGHTS = "0".repeat(16);
const LOW_PORTS = "400".padStart(16, "0");

Deno.test({
  name: "becomeUser() makes all of a process another user's, with that user's groups and nothing of root's",
  ignore: !IS_ROOT,
  async fn(): Promise<void> {
    const account = findAccount("postgres") ?? findAccount("nobody");
    if (account === null) throw new Error("There is no user to become");
    const { name, uid, gid } = account;
    const wanted: Credentials = {
      Uid: Array(4).fill(uid).join("\t"),
      Gid: Array(4).fill(gid).join("\t"),
      Groups: await groupsOf(name),
      CapInh: NO_RIGHTS,
      CapPrm: NO_RIGHTS,
      CapEff: NO_RIGHTS,
      CapAmb: NO_RIGHTS,
    };
    // Many containers leave all ports to everybody.
    const first = await Deno.readTextFile("/proc/sys/net/ipv4/ip_unprivileged_port_start");
    const lowPort = Number(first) > LOW_PORT ? "PermissionDenied" : "done";
    const said = await become(name, false);
    assertEquals(said, {
      tasks: said.tasks.map(() => wanted),
      own: wanted,
      child: wanted,
      secret: "PermissionDenied",
      listens: lowPort,
      inThread: lowPort,
      isSpiedOn: false,
    });
  },
});

Deno.test({
  name: "becomeUser() keeps the right to ports below 1024 where asked, for later threads too and for no program",
  ignore: !IS_ROOT,
  async fn(): Promise<void> {
    const { own, child, ...said } = await become("nobody", true);
    assertEquals([own.CapPrm, own.CapEff], [LOW_PORTS, LOW_PORTS]);
    assertEquals([child.CapPrm, child.CapEff], [NO_RIGHTS, NO_RIGHTS]);
    assertEquals([said.listens, said.inThread], ["done", "done"]);
    assertEquals([said.secret, said.isSpiedOn], ["PermissionDenied", false]);
  },
});
