import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import postgres from "postgres";
import {
  cloneFrom,
  following,
  hasReplayedAll,
  type InstanceKit,
  isStreaming,
  LIMIT_MS,
  LOGIN,
  PASSWORD,
  PROGRAMS,
  STANDALONE,
  type TestInstance,
  untilInstance,
  withKit,
  writeRow,
} from "../kits/pg/instance/instance_kit.ts";
import { checkPostgresConfig } from "../../pg/instance/config/node_config_check.ts";
import { InstanceError } from "../../pg/instance/host/errors.ts";
import { runTool } from "../kits/programs.ts";

const postgresKeyMismatchMessage = (key: string, certificate: string): string =>
  "error: certificate_reload_failed (reason: " +
  `tls_key in [postgresql] (${key}) does not match the certificate in ${certificate}. ` +
  "Specify a matching key and certificate)";

interface Certificates {
  readonly cert: string;
  readonly key: string;
  readonly ca: string;
}

async function openssl(words: readonly string[]): Promise<void> {
  await runTool(["openssl", ...words]);
}

/** An authority of that name, and a certificate that it has signed. */
async function certificates(kit: InstanceKit, name: string, names = "IP:127.0.0.1"): Promise<Certificates> {
  const at = (file: string): string => join(kit.root, `${name}.${file}`);
  const plain = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "2"];
  await openssl([...["req", "-x509", ...plain, "-subj", `/CN=${name}`], ...[
    "-keyout",
    at("ca.key"),
    "-out",
    at("ca.crt"),
  ]]);
  await openssl([
    ...[
      "req",
      "-newkey",
      "ec",
      "-pkeyopt",
      "ec_paramgen_curve:prime256v1",
      "-nodes",
      "-subj",
      "/CN=server",
      "-addext",
      `subjectAltName=${names}`,
    ],
    ...["-keyout", at("key"), "-out", at("csr")],
  ]);
  await openssl([
    ...["x509", "-req", "-in", at("csr"), "-days", "2", "-CAcreateserial", "-copy_extensions", "copy"],
    ...["-CA", at("ca.crt"), "-CAkey", at("ca.key"), "-out", at("crt")],
  ]);
  return { cert: at("crt"), key: at("key"), ca: at("ca.crt") };
}

/** The connections of the replication role, and whether each is encrypted. */
async function replicationOf(made: TestInstance): Promise<string[]> {
  const rows = await made.instance.query<{ seen: string }>(
    `select application_name || ' ' || ssl as seen from pg_stat_replication
       join pg_stat_ssl using (pid) order by 1`,
  );
  return rows.map(({ seen }) => seen);
}

/** Starts a standby, and waits until its log has the reason why it does not stream. */
async function assertCannotStream(standby: TestInstance, primary: TestInstance, why: string): Promise<void> {
  await standby.instance.files.render(following(primary, "refused"));
  await standby.instance.start();
  const log = join(standby.options.runDir, "server.log");
  await untilInstance(why, async () => (await Deno.readTextFile(log)).includes(why));
  assertEquals(await isStreaming(standby), false);
}

Deno.test("with certificates replication and rewind go over TLS, to servers of the authority only", () =>
  withKit(async (kit) => {
    const tls = await certificates(kit, "ours");
    const other = await certificates(kit, "theirs");
    const a = await kit.primary("a", { tls, hbaRules: [{ name: "all", rule: "host all all all trust" }] });
    await writeRow(a, 1);
    const b = await kit.standby("b", a, { tls });
    await untilInstance("b has the row", () => hasReplayedAll(b, a));
    assertEquals(await replicationOf(a), ["b true"]);
    const mode = (await Deno.stat(join(a.options.runDir, "tls", "server.key"))).mode ?? 0;
    assertEquals(mode & 0o777, 0o600);

    const source = { host: "127.0.0.1", port: a.port };
    const untrusted = await kit.make("c", { tls: other });
    await untrusted.instance.rejoin.clone(cloneFrom(a));
    await assertCannotStream(untrusted, a, "certificate verify failed");

    // Who does not ask for TLS is not let in, whatever the users' rules say.
    await a.instance.files.render({ ...STANDALONE, hba: "open" });
    await a.instance.reload();
    for (const database of ["postgres", "template1"]) {
      const sql = postgres({
        ...source,
        database,
        user: LOGIN.replicationUser,
        pass: PASSWORD,
        ssl: false,
        onnotice: () => {},
      });
      const said = await sql.unsafe("select 1").then(() => "let in", String);
      await sql.end({ timeout: 0 });
      assertMatch(said, /pg_hba.conf rejects connection/);
    }

    if (!PROGRAMS.hasRewind) return;
    await b.instance.stop("fast");
    await b.instance.files.render(STANDALONE);
    await b.instance.start();
    await b.instance.promote({ timeoutMs: LIMIT_MS });
    await writeRow(b, 2);
    await b.instance.stop("fast");
    await a.instance.checkpoint({ timeoutMs: LIMIT_MS });
    const rewound = await b.instance.rejoin.rewind({
      reason: { kind: "scratch" },
      source,
      ...LOGIN,
      timeoutMs: LIMIT_MS,
    });
    assertEquals(rewound, { kind: "done" });
    await b.instance.files.render(following(a, "b"));
    await b.instance.start();
    await untilInstance("b streams over TLS again", async () => (await replicationOf(a)).includes("b true"));
  }));

Deno.test("a standby refuses a certificate of the authority that names another host", () =>
  withKit(async (kit) => {
    const tls = await certificates(kit, "ours", "DNS:unrelated.example");
    const primary = await kit.primary("a", { tls });
    const standby = await kit.make("b", { tls });
    await standby.instance.rejoin.clone(cloneFrom(primary));
    await assertCannotStream(standby, primary, "does not match host name");
  }));

Deno.test("a renewed certificate is taken without a restart", () =>
  withKit(async (kit) => {
    const tls = await certificates(kit, "ours");
    const a = await kit.primary("a", { tls });
    const start = await a.instance.processes.postmaster();
    const b = await kit.standby("b", a, { tls });
    const renewed = await certificates(kit, "renewed");
    for (const file of ["cert", "key", "ca"] as const) {
      await Deno.copyFile(renewed[file], tls[file]);
    }
    await a.instance.keepClosed();
    await b.instance.keepClosed();
    await a.instance.sessions.terminateWalSenders(["b"]);
    await untilInstance("b streams from the renewed server", async () => (await replicationOf(a)).includes("b true"));
    assertEquals(await a.instance.processes.postmaster(), start);

    // Half of a renewal would keep the server from its next start.
    const half = await certificates(kit, "half");
    await Deno.copyFile(half.cert, tls.cert);
    await a.instance.keepClosed();
    await a.instance.keepClosed();
    assertEquals(a.log.filter((line) => /certificate_reload_failed/.test(line)), [
      postgresKeyMismatchMessage(tls.key, tls.cert),
    ]);
    await a.instance.stop("fast");
    await a.instance.start();
    const faults = await checkPostgresConfig(PROGRAMS, { ...a.options, tls });
    assertEquals(faults.map(({ of }) => of), ["tls_cert"]);
  }));

Deno.test("a certificate that cannot be used is refused with its setting", () =>
  withKit(async (kit) => {
    const tls = await certificates(kit, "ours");
    await Deno.writeTextFile(tls.ca, "nothing");
    const error = await assertRejects(() => kit.make("a", { tls }), InstanceError);
    assertMatch(error.message, /^tls_ca in \[postgresql\].*not a PEM file\. Correct/);
    await Deno.remove(tls.ca);
    const missing = await assertRejects(() => kit.make("a", { tls }), InstanceError);
    assertMatch(missing.message, /^tls_ca in .*No such file.*Correct/);
    await Deno.writeTextFile(tls.ca, "-----BEGIN CERTIFICATE-----\n");
  }));
