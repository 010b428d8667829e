/**
 * Tests the validation and reloading of TLS certificate files.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { configureLogging } from "../../../server/platform/observe/logging.ts";
import { firstExpiry } from "../../../server/platform/tls/chain.ts";
import { type ConfiguredTlsFiles, readTlsFiles, TlsError } from "../../../server/platform/tls/files.ts";
import { openTlsStore, type TlsStore } from "../../../server/platform/tls/store.ts";
import { verifyTls } from "../../../server/platform/tls/verify.ts";
import {
  type Authority,
  type CertificateFiles,
  makeAuthority,
  replaceFiles,
  withCertificates,
} from "../../kits/certificates/mod.ts";
import { runTool } from "../../kits/programs.ts";

const UNTRUSTED = "not trusted";

const USE = { name: { host: "127.0.0.1", setting: "raft.advertise" }, isClientCertificate: true };
const HOUR_MS = 3_600_000;

interface Fixture {
  readonly directory: string;
  /** The CA that the node trusts. */
  readonly ours: Authority;
  /** A CA that it does not trust. */
  readonly theirs: Authority;
  /** A valid certificate from `ours`. */
  readonly good: CertificateFiles;
}

/** Invalid files, and the error that they must cause. */
interface Case {
  readonly what: string;
  readonly files: (fixture: Fixture) => Promise<CertificateFiles & { readonly ca?: string }>;
  readonly message: RegExp;
}

const CASES: readonly Case[] = [
  {
    what: "a missing file",
    files: ({ good }) => Promise.resolve({ ...good, cert: "/nowhere/a.pem" }),
    message: /^raft\.tls_cert: the file \/nowhere\/a\.pem could not be read \(.*\); check the path/,
  },
  {
    what: "a key in place of a certificate",
    files: ({ good }) => Promise.resolve({ ...good, cert: good.key }),
    message: /^raft\.tls_cert: the file .* contains no PEM certificate; specify a file/,
  },
  {
    what: "a certificate in place of a key",
    files: ({ good }) => Promise.resolve({ ...good, key: `${good.cert}.640` }),
    message: /^raft\.tls_key: the file .* contains no PEM private key; specify the key/,
  },
  {
    what: "a corrupt certificate",
    files: async ({ directory, good }) => {
      const cert = `${directory}/torn.pem`;
      const text = await Deno.readTextFile(good.cert);
      await Deno.writeTextFile(cert, text.replace(/\n.{20}/, "\n"));
      return { ...good, cert };
    },
    message: /^raft\.tls_cert: could not parse the certificate in .*; provide a complete/,
  },
  {
    what: "a world-readable key",
    files: async ({ directory, good }) => {
      const key = `${directory}/open.key`;
      await Deno.copyFile(good.key, key);
      await Deno.chmod(key, 0o644);
      return { ...good, key };
    },
    message: /^raft\.tls_key: the key .* has mode 644, .*; run chmod 640/,
  },
  {
    what: "a key that is protected by a passphrase",
    files: async ({ directory, good }) => {
      const key = `${directory}/locked.key`;
      await runTool(["openssl", ...["pkey", "-in", good.key, "-aes256", "-passout", "pass:secret"], ...["-out", key]]);
      return { ...good, key };
    },
    message: /^raft\.tls_key: the key in .* is protected by a passphrase.*openssl pkey/,
  },
  {
    what: "the key of another certificate",
    files: async ({ ours, good }) => ({ ...good, key: (await ours.issue("other")).key }),
    message: /^raft\.tls_key: the key in .* does not match the first certificate in/,
  },
  {
    what: "an expired certificate",
    files: ({ ours }) => ours.issue("old", { lifeMs: -HOUR_MS }),
    message:
      /^raft\.tls_cert: the certificate of CN=old in .* expired on \d{4}-\d\d-\d\d \d\d:\d\d UTC; renew the certificate/,
  },
  {
    what: "a certificate that is not yet valid",
    files: ({ ours }) => ours.issue("early", { fromMs: HOUR_MS, lifeMs: 2 * HOUR_MS }),
    message: /CN=early in .* is not valid before .*; check the system clock/,
  },
  {
    what: "a certificate from another CA",
    files: ({ theirs }) => theirs.issue("foreign"),
    message:
      /CN=foreign in .* is not trusted: its issuer CN=theirs is not in .*, which contains CN=ours; use a certificate/,
  },
  {
    what: "a certificate for another address",
    files: ({ ours }) => ours.issue("elsewhere", { names: "IP:10.0.0.1,DNS:node1" }),
    message:
      /is for IP:10\.0\.0\.1, DNS:node1, but this node's advertised address is 127\.0\.0\.1 \(raft\.advertise\); issue one for IP:127\.0\.0\.1, or correct/,
  },
  {
    what: "a certificate without subject alternative names",
    files: ({ ours }) => ours.issue("127.0.0.1", { names: "" }),
    message: /has no subject alternative names, but this node's/,
  },
  {
    what: "a certificate for servers only",
    files: ({ ours }) => ours.issue("server", { purposes: "serverAuth" }),
    message: /is not valid for clientAuth; issue one/,
  },
];

function filesOf(
  { ours }: Fixture,
  { cert, key, ca }: CertificateFiles & { readonly ca?: string },
): ConfiguredTlsFiles {
  return { section: "raft", cert, key, ca: ca ?? ours.ca };
}

async function withFixture(run: (fixture: Fixture) => Promise<void>): Promise<void> {
  await withCertificates(async (directory) => {
    const ours = await makeAuthority(directory, "ours");
    const theirs = await makeAuthority(directory, "theirs");
    const good = await ours.issue("good");
    // This copy has the mode of a key file, so that it can be passed as one.
    await Deno.copyFile(good.cert, `${good.cert}.640`);
    await Deno.chmod(`${good.cert}.640`, 0o640);
    await run({ directory, ours, theirs, good });
  });
}

async function check(files: ConfiguredTlsFiles): Promise<void> {
  await verifyTls(files, await readTlsFiles(files), USE);
}

Deno.test("invalid certificate files are rejected with a one-line error that names the remedy", (t) =>
  withFixture(async (fixture) => {
    await check(filesOf(fixture, fixture.good));

    for (const { what, files, message } of CASES) {
      await t.step(what, async () => {
        const configured = filesOf(fixture, await files(fixture));
        const error = await assertRejects(() => check(configured), TlsError);
        assertMatch(error.message, message);
        assertEquals(error.message.split("\n").length, 1);
      });
    }
  }));

Deno.test("verifyTls() accepts an intermediate CA in either the certificate file or the CA file", () =>
  withFixture(async (fixture) => {
    const { directory, ours } = fixture;
    const intermediate = await issueAuthority(directory, ours);
    const leaf = await intermediate.issue("leaf");
    await assertRejects(() => check(filesOf(fixture, leaf)), TlsError, UNTRUSTED);

    const [leafPem, intermediatePem, root] = await Promise.all(
      [leaf.cert, intermediate.ca, ours.ca].map((path) => Deno.readTextFile(path)),
    );
    await Deno.writeTextFile(leaf.cert, `${leafPem}${intermediatePem}`);
    await check(filesOf(fixture, leaf));

    await Deno.writeTextFile(leaf.cert, `${leafPem}`);
    const bundle = `${directory}/both.pem`;
    await Deno.writeTextFile(bundle, `${root}${intermediatePem}`);
    await check(filesOf(fixture, { ...leaf, ca: bundle }));

    // For PostgreSQL, the intermediate CA alone is not enough.
    const forPostgres = (ca: string) => check({ ...filesOf(fixture, { ...leaf, ca }), section: "postgresql" });
    await forPostgres(bundle);
    await assertRejects(() => forPostgres(intermediate.ca), TlsError, UNTRUSTED);
  }));

/** Creates an intermediate CA that `root` has signed. */
async function issueAuthority(directory: string, root: Authority): Promise<Authority> {
  const intermediate = await makeAuthority(directory, "middle");
  const pathOf = (file: string): string => `${directory}/middle.${file}`;
  const steps = [
    [
      ...["req", "-new", "-key", pathOf("ca.key"), "-subj", "/CN=middle"],
      ...["-addext", "basicConstraints=critical,CA:TRUE", "-out", pathOf("csr")],
    ],
    [
      ...["x509", "-req", "-in", pathOf("csr"), "-CA", root.ca, "-days", "2"],
      ...["-CAkey", root.ca.replace(/pem$/, "key"), "-CAcreateserial"],
      ...["-copy_extensions", "copy", "-out", intermediate.ca],
    ],
  ];
  for (const args of steps) {
    await runTool(["openssl", ...args]);
  }
  return intermediate;
}

interface LoggedStore {
  readonly lines: () => string[];
  readonly store: TlsStore;
}

async function withStore(
  fixture: Fixture,
  files: CertificateFiles,
  run: (logged: LoggedStore) => Promise<void>,
): Promise<void> {
  const discard = (bytes: Uint8Array): number => bytes.length;
  const logging = configureLogging({
    level: "info",
    format: "text",
    node: { id: 1, name: "node1" },
    output: { write: (bytes) => Promise.resolve(discard(bytes)), writeSync: discard },
  });
  const lines = (): string[] =>
    logging.recent().map(({ level, message }) => `${level} ${message.replace(/ expires_at=.*/, "")}`);
  const store = await openTlsStore({ files: filesOf(fixture, files), use: USE, requiresClientCertificate: true });
  try {
    await run({ lines, store });
  } finally {
    await store.stop();
    await logging.dispose();
  }
}

Deno.test("TlsStore reloads valid certificates, and keeps the current ones if the new files are invalid", () =>
  withFixture(async (fixture) => {
    const { ours, theirs, good } = fixture;
    await withStore(fixture, good, async ({ lines, store }) => {
      const first = store.current();
      let changes = 0;
      store.onChange(() => changes += 1);

      await replaceFiles(await theirs.issue("foreign"), good);
      await store.poll();
      await store.poll();
      assertEquals([store.current(), changes], [first, 0]);
      assertMatch(
        lines().join("\n"),
        /^error .* code=certificate_reload_failed reason="raft.tls_cert: .*CN=foreign.*$/,
      );

      await replaceFiles(await ours.issue("next"), good);
      // A change is loaded only once two polls have seen it.
      await store.poll();
      assertEquals(store.current(), first);
      await store.poll();
      assertEquals(changes, 1);
      assertEquals(store.current().cert, await Deno.readTextFile(good.cert));
      assertEquals(
        lines().at(-1),
        'info Reloaded certificates code=certificates_reloaded listener=peers subject="CN=next"',
      );
    });
  }));

Deno.test("TlsStore opens with an expired certificate, and logs an error", () =>
  withFixture(async (fixture) => {
    await withStore(fixture, await fixture.ours.issue("old", { lifeMs: -HOUR_MS }), async ({ lines, store }) => {
      await store.poll();
      assertMatch(lines().join("\n"), /^error .* code=certificate_not_valid .* expired on .*$/);
    });
  }));

Deno.test("firstExpiry() considers a certificate's own issuers, and no other CA", () =>
  withFixture(async ({ directory, ours }) => {
    const longLived = await makeAuthority(directory, "lasting", 100);
    const intermediate = await issueAuthority(directory, longLived);
    const read = (...paths: string[]): string => paths.map((path) => Deno.readTextFileSync(path)).join("");
    const dayMs = 24 * HOUR_MS;

    // Each leaf is valid for 50 days. `ours` and `intermediate` expire after 2 days, and `longLived` after 100.
    const cases = [
      { issuer: ours, file: "ca", days: 2 },
      { issuer: longLived, file: "cert", days: 50 },
      { issuer: intermediate, file: "cert", days: 2 },
    ];
    for (const { issuer, file, days } of cases) {
      const { cert } = await issuer.issue("leaf", { lifeMs: 50 * dayMs });
      const expiry = firstExpiry({ cert: read(cert, intermediate.ca), ca: read(ours.ca, longLived.ca) });

      assert(expiry);
      assertEquals([expiry.file, Math.round((expiry.expiresAtMs - Date.now()) / dayMs)], [file, days], issuer.ca);
    }
  }));
