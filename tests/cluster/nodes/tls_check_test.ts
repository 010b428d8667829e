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

interface Ground {
  readonly directory: string;
  readonly ours: Authority;
  readonly theirs: Authority;
  readonly good: CertificateFiles;
}

/** Whose files to check, and what is said of them. */
interface Case {
  readonly what: string;
  readonly files: (ground: Ground) => Promise<CertificateFiles & { readonly ca?: string }>;
  readonly says: RegExp;
}

const CASES: readonly Case[] = [
  {
    what: "a file that is not there",
    files: ({ good }) => Promise.resolve({ ...good, cert: "/nowhere/a.pem" }),
    says: /^raft\.tls_cert: the file \/nowhere\/a\.pem could not be read \(.*\); check the path/,
  },
  {
    what: "a key in place of a certificate",
    files: ({ good }) => Promise.resolve({ ...good, cert: good.key }),
    says: /^raft\.tls_cert: the file .* contains no PEM certificate; specify a file/,
  },
  {
    what: "a certificate in place of a key",
    files: ({ good }) => Promise.resolve({ ...good, key: `${good.cert}.640` }),
    says: /^raft\.tls_key: the file .* contains no PEM private key; specify the key/,
  },
  {
    what: "a torn certificate",
    files: async ({ directory, good }) => {
      const cert = `${directory}/torn.pem`;
      const text = await Deno.readTextFile(good.cert);
      await Deno.writeTextFile(cert, text.replace(/\n.{20}/, "\n"));
      return { ...good, cert };
    },
    says: /^raft\.tls_cert: could not parse the certificate in .*; provide a complete/,
  },
  {
    what: "a key that everybody can read",
    files: async ({ directory, good }) => {
      const key = `${directory}/open.key`;
      await Deno.copyFile(good.key, key);
      await Deno.chmod(key, 0o644);
      return { ...good, key };
    },
    says: /^raft\.tls_key: the key .* has mode 644, .*; run chmod 640/,
  },
  {
    what: "a key under a passphrase",
    files: async ({ directory, good }) => {
      const key = `${directory}/locked.key`;
      await runTool(["openssl", ...["pkey", "-in", good.key, "-aes256", "-passout", "pass:secret"], ...["-out", key]]);
      return { ...good, key };
    },
    says: /^raft\.tls_key: the key in .* is protected by a passphrase.*openssl pkey/,
  },
  {
    what: "the key of another certificate",
    files: async ({ ours, good }) => ({ ...good, key: (await ours.issue("other")).key }),
    says: /^raft\.tls_key: the key in .* does not match the first certificate in/,
  },
  {
    what: "an expired certificate",
    files: ({ ours }) => ours.issue("old", { lifeMs: -HOUR_MS }),
    says:
      /^raft\.tls_cert: the certificate of CN=old in .* expired on \d{4}-\d\d-\d\d \d\d:\d\d UTC; renew the certificate/,
  },
  {
    what: "a certificate of tomorrow",
    files: ({ ours }) => ours.issue("early", { fromMs: HOUR_MS, lifeMs: 2 * HOUR_MS }),
    says: /CN=early in .* is not valid before .*; check the system clock/,
  },
  {
    what: "a foreign certificate",
    files: ({ theirs }) => theirs.issue("foreign"),
    says:
      /CN=foreign in .* is not trusted: its issuer CN=theirs is not in .*, which contains CN=ours; use a certificate/,
  },
  {
    what: "a certificate for another address",
    files: ({ ours }) => ours.issue("elsewhere", { names: "IP:10.0.0.1,DNS:node1" }),
    says:
      /is for IP:10\.0\.0\.1, DNS:node1, but this node's advertised address is 127\.0\.0\.1 \(raft\.advertise\); issue one for IP:127\.0\.0\.1, or correct/,
  },
  {
    what: "a certificate that names nobody",
    files: ({ ours }) => ours.issue("127.0.0.1", { names: "" }),
    says: /has no subject alternative names, but this node's/,
  },
  {
    what: "a certificate for servers only",
    files: ({ ours }) => ours.issue("server", { purposes: "serverAuth" }),
    says: /is not valid for clientAuth; issue one/,
  },
];

function filesOf({ ours }: Ground, { cert, key, ca }: CertificateFiles & { readonly ca?: string }): ConfiguredTlsFiles {
  return { section: "raft", cert, key, ca: ca ?? ours.ca };
}

async function withGround(run: (ground: Ground) => Promise<void>): Promise<void> {
  await withCertificates(async (directory) => {
    const ours = await makeAuthority(directory, "ours");
    const theirs = await makeAuthority(directory, "theirs");
    const good = await ours.issue("good");
    await Deno.copyFile(good.cert, `${good.cert}.640`);
    await Deno.chmod(`${good.cert}.640`, 0o640);
    await run({ directory, ours, theirs, good });
  });
}

async function check(files: ConfiguredTlsFiles): Promise<void> {
  await verifyTls(files, await readTlsFiles(files), USE);
}

Deno.test("certificates are refused before anything starts, with the remedy", (t) =>
  withGround(async (ground) => {
    await check(filesOf(ground, ground.good));
    for (const { what, files, says } of CASES) {
      await t.step(what, async () => {
        const given = filesOf(ground, await files(ground));
        const error = await assertRejects(() => check(given), TlsError);
        assertMatch(error.message, says);
        assertEquals(error.message.split("\n").length, 1);
      });
    }
  }));

Deno.test("a chain over an intermediate authority is followed, and its parts may stand in either file", () =>
  withGround(async (ground) => {
    const { directory, ours } = ground;
    const middle = await issueAuthority(directory, ours);
    const leaf = await middle.issue("leaf");
    await assertRejects(() => check(filesOf(ground, leaf)), TlsError, UNTRUSTED);

    const [own, between, root] = await Promise.all(
      [leaf.cert, middle.ca, ours.ca].map((path) => Deno.readTextFile(path)),
    );
    await Deno.writeTextFile(leaf.cert, `${own}${between}`);
    await check(filesOf(ground, leaf));

    await Deno.writeTextFile(leaf.cert, `${own}`);
    const both = `${directory}/both.pem`;
    await Deno.writeTextFile(both, `${root}${between}`);
    await check(filesOf(ground, { ...leaf, ca: both }));

    const forPostgres = (ca: string) => check({ ...filesOf(ground, { ...leaf, ca }), section: "postgresql" });
    await forPostgres(both);
    await assertRejects(() => forPostgres(middle.ca), TlsError, UNTRUSTED);
  }));

/** An authority whose certificate another one has signed. */
async function issueAuthority(directory: string, root: Authority): Promise<Authority> {
  const middle = await makeAuthority(directory, "middle");
  const at = (file: string): string => `${directory}/middle.${file}`;
  const steps = [
    [
      ...["req", "-new", "-key", at("ca.key"), "-subj", "/CN=middle"],
      ...["-addext", "basicConstraints=critical,CA:TRUE", "-out", at("csr")],
    ],
    [
      ...["x509", "-req", "-in", at("csr"), "-CA", root.ca, "-days", "2"],
      ...["-CAkey", root.ca.replace(/pem$/, "key"), "-CAcreateserial"],
      ...["-copy_extensions", "copy", "-out", middle.ca],
    ],
  ];
  for (const args of steps) {
    await runTool(["openssl", ...args]);
  }
  return middle;
}

interface Told {
  readonly lines: () => string[];
  readonly store: TlsStore;
}

async function withStore(
  ground: Ground,
  files: CertificateFiles,
  run: (told: Told) => Promise<void>,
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
  const store = await openTlsStore({ files: filesOf(ground, files), use: USE, requiresClientCertificate: true });
  try {
    await run({ lines, store });
  } finally {
    await store.stop();
    await logging.dispose();
  }
}

Deno.test("a store loads usable certificates, and otherwise keeps its current ones", () =>
  withGround(async (ground) => {
    const { ours, theirs, good } = ground;
    await withStore(ground, good, async ({ lines, store }) => {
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

Deno.test("a store opens with an expired certificate, and logs an error", () =>
  withGround(async (ground) => {
    await withStore(ground, await ground.ours.issue("old", { lifeMs: -HOUR_MS }), async ({ lines, store }) => {
      await store.poll();
      assertMatch(lines().join("\n"), /^error .* code=certificate_not_valid .* expired on .*$/);
    });
  }));

Deno.test("firstExpiry() counts a certificate's issuers, and no other CA", () =>
  withGround(async ({ directory, ours }) => {
    const lasting = await makeAuthority(directory, "lasting", 100);
    const middle = await issueAuthority(directory, lasting);
    const read = (...paths: string[]): string => paths.map((path) => Deno.readTextFileSync(path)).join("");
    const dayMs = 24 * HOUR_MS;
    for (const [issuer, file, days] of [[ours, "ca", 2], [lasting, "cert", 50], [middle, "cert", 2]] as const) {
      const { cert } = await issuer.issue("leaf", { lifeMs: 50 * dayMs });
      const expiry = firstExpiry({ cert: read(cert, middle.ca), ca: read(ours.ca, lasting.ca) });
      assert(expiry);
      assertEquals([expiry.file, Math.round((expiry.expiresAtMs - Date.now()) / dayMs)], [file, days], issuer.ca);
    }
  }));
