/**
 * Tests the validation and reloading of a node's TLS certificate files.
 *
 * `issue(name)` writes a certificate with the common name `name`, and its key. By default it is valid for a day and for
 * 127.0.0.1. Its options `fromMs` and `lifeMs` are the start and the end of the validity, relative to now.
 *
 * @module
 */
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { present } from "../../../base/mod.ts";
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

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
/** How long a CA's own certificate is valid, unless a test says otherwise. */
const CA_DAYS = 2;

/** A node advertises 127.0.0.1 to its peers, and uses its certificate both as a server and as a client. */
const PEER_USE = { name: { host: "127.0.0.1", setting: "raft.advertise" }, isClientCertificate: true };

interface Fixture {
  readonly directory: string;
  /** The CA that the node trusts. Its common name is "ours". */
  readonly trusted: Authority;
  /** Another CA. Its common name is "theirs". */
  readonly untrusted: Authority;
  /** A valid certificate from the trusted CA. */
  readonly good: CertificateFiles;
}

function withFixture(run: (fixture: Fixture) => Promise<void>): Promise<void> {
  return withCertificates(async (directory) => {
    const trusted = await makeAuthority(directory, "ours", CA_DAYS);
    const untrusted = await makeAuthority(directory, "theirs", CA_DAYS);
    await run({ directory, trusted, untrusted, good: await trusted.issue("good") });
  });
}

/** Reads and verifies files, as a node does with those that a section of its configuration names. */
async function verify(files: ConfiguredTlsFiles): Promise<void> {
  await verifyTls(files, await readTlsFiles(files), PEER_USE);
}

Deno.test("verifyTls() accepts a valid certificate from the trusted CA", () =>
  withFixture(({ trusted, good }) => verify({ section: "raft", ...good, ca: trusted.ca })));

/** Invalid files, and the error that they must cause. */
interface InvalidFiles {
  readonly name: string;
  readonly files: (fixture: Fixture) => Promise<CertificateFiles>;
  readonly message: RegExp;
}

const INVALID_FILES: readonly InvalidFiles[] = [
  {
    name: "a missing file",
    files: ({ good }) => Promise.resolve({ ...good, cert: "/nowhere/a.pem" }),
    message: /^raft\.tls_cert: the file \/nowhere\/a\.pem could not be read \(.*\); check the path/,
  },
  {
    name: "a key in place of a certificate",
    files: ({ good }) => Promise.resolve({ ...good, cert: good.key }),
    message: /^raft\.tls_cert: the file .* contains no PEM certificate; specify a file/,
  },
  {
    name: "a certificate in place of a key",
    files: async ({ directory, good }) => {
      const key = `${directory}/certificate.key`;
      await Deno.copyFile(good.cert, key);
      // With a certificate's own mode, the file would be rejected for that instead.
      await Deno.chmod(key, 0o640);
      return { ...good, key };
    },
    message: /^raft\.tls_key: the file .* contains no PEM private key; specify the key/,
  },
  {
    name: "a corrupt certificate",
    files: async ({ directory, good }) => {
      const cert = `${directory}/torn.pem`;
      const text = await Deno.readTextFile(good.cert);
      // Drop the first 20 characters of the Base64 text.
      await Deno.writeTextFile(cert, text.replace(/\n.{20}/, "\n"));
      return { ...good, cert };
    },
    message: /^raft\.tls_cert: could not parse the certificate in .*; provide a complete/,
  },
  {
    name: "a world-readable key",
    files: async ({ directory, good }) => {
      const key = `${directory}/open.key`;
      await Deno.copyFile(good.key, key);
      await Deno.chmod(key, 0o644);
      return { ...good, key };
    },
    message: /^raft\.tls_key: the key .* has mode 644, .*; run chmod 640/,
  },
  {
    name: "a key that is protected by a passphrase",
    files: async ({ directory, good }) => {
      const key = `${directory}/locked.key`;
      await runTool(["openssl", "pkey", "-in", good.key, "-aes256", "-passout", "pass:secret", "-out", key]);
      return { ...good, key };
    },
    message: /^raft\.tls_key: the key in .* is protected by a passphrase.*openssl pkey/,
  },
  {
    name: "the key of another certificate",
    files: async ({ trusted, good }) => ({ ...good, key: (await trusted.issue("other")).key }),
    message: /^raft\.tls_key: the key in .* does not match the first certificate in/,
  },
  {
    name: "an expired certificate",
    files: ({ trusted }) => trusted.issue("old", { lifeMs: -HOUR_MS }),
    message:
      /^raft\.tls_cert: the certificate of CN=old in .* expired on \d{4}-\d\d-\d\d \d\d:\d\d UTC; renew the certificate/,
  },
  {
    name: "a certificate that is not yet valid",
    files: ({ trusted }) => trusted.issue("early", { fromMs: HOUR_MS, lifeMs: 2 * HOUR_MS }),
    message: /CN=early in .* is not valid before .*; check the system clock/,
  },
  {
    name: "a certificate from another CA",
    files: ({ untrusted }) => untrusted.issue("foreign"),
    message:
      /CN=foreign in .* is not trusted: its issuer CN=theirs is not in .*, which contains CN=ours; use a certificate/,
  },
  {
    name: "a certificate for another address",
    files: ({ trusted }) => trusted.issue("elsewhere", { names: "IP:10.0.0.1,DNS:node1" }),
    message:
      /is for IP:10\.0\.0\.1, DNS:node1, but this node's advertised address is 127\.0\.0\.1 \(raft\.advertise\); issue one for IP:127\.0\.0\.1, or correct/,
  },
  {
    name: "a certificate without subject alternative names",
    files: ({ trusted }) => trusted.issue("127.0.0.1", { names: "" }),
    message: /has no subject alternative names, but this node's/,
  },
  {
    name: "a certificate for servers only",
    files: ({ trusted }) => trusted.issue("server", { purposes: "serverAuth" }),
    message: /is not valid for clientAuth; issue one/,
  },
];

Deno.test("invalid certificate files are rejected with a one-line error that names the remedy", (t) =>
  withFixture(async (fixture) => {
    for (const { name, files, message } of INVALID_FILES) {
      await t.step(name, async () => {
        const { cert, key } = await files(fixture);

        const error = await assertRejects(
          () => verify({ section: "raft", cert, key, ca: fixture.trusted.ca }),
          TlsError,
        );

        assertMatch(error.message, message);
        assertEquals(error.message.split("\n").length, 1);
      });
    }
  }));

/** Creates an intermediate CA that `root` has signed for `CA_DAYS`. */
async function makeIntermediate(directory: string, root: Authority): Promise<Authority> {
  const intermediate = await makeAuthority(directory, "middle");
  const keyOf = ({ ca }: Authority): string => ca.replace(/pem$/, "key");
  const request = `${directory}/middle.csr`;
  await runTool([
    ...["openssl", "req", "-new", "-key", keyOf(intermediate), "-subj", "/CN=middle"],
    ...["-addext", "basicConstraints=critical,CA:TRUE", "-out", request],
  ]);
  // This replaces its self-signed certificate.
  await runTool([
    ...["openssl", "x509", "-req", "-in", request, "-days", String(CA_DAYS)],
    ...["-CA", root.ca, "-CAkey", keyOf(root), "-CAcreateserial"],
    ...["-copy_extensions", "copy", "-out", intermediate.ca],
  ]);
  return intermediate;
}

async function readConcatenated(...paths: string[]): Promise<string> {
  return (await Promise.all(paths.map((path) => Deno.readTextFile(path)))).join("");
}

/** The files of a chain in which a root CA has signed an intermediate CA, and that has signed the leaf. */
interface Chain {
  readonly leaf: CertificateFiles;
  readonly intermediate: string;
  readonly root: string;
  readonly rootAndIntermediate: string;
}

function withChain(run: (chain: Chain) => Promise<unknown>): Promise<void> {
  return withFixture(async ({ directory, trusted }) => {
    const intermediate = await makeIntermediate(directory, trusted);
    const leaf = await intermediate.issue("leaf");
    const rootAndIntermediate = `${directory}/both.pem`;
    await Deno.writeTextFile(rootAndIntermediate, await readConcatenated(trusted.ca, intermediate.ca));
    await run({ leaf, intermediate: intermediate.ca, root: trusted.ca, rootAndIntermediate });
  });
}

Deno.test("verifyTls() rejects a certificate whose intermediate CA is in neither file", () =>
  withChain(async ({ leaf, root }) => {
    await assertRejects(() => verify({ section: "raft", ...leaf, ca: root }), TlsError, "not trusted");
  }));

Deno.test("verifyTls() accepts an intermediate CA in the certificate file", () =>
  withChain(async ({ leaf, intermediate, root }) => {
    await Deno.writeTextFile(leaf.cert, await readConcatenated(leaf.cert, intermediate));

    await verify({ section: "raft", ...leaf, ca: root });
  }));

Deno.test("verifyTls() accepts an intermediate CA in the CA file", () =>
  withChain(({ leaf, rootAndIntermediate }) => verify({ section: "raft", ...leaf, ca: rootAndIntermediate })));

Deno.test("verifyTls() accepts an intermediate CA in PostgreSQL's CA file", () =>
  withChain(({ leaf, rootAndIntermediate }) => verify({ section: "postgresql", ...leaf, ca: rootAndIntermediate })));

Deno.test("verifyTls() rejects an intermediate CA without its root in PostgreSQL's CA file", () =>
  withChain(async ({ leaf, intermediate }) => {
    await assertRejects(() => verify({ section: "postgresql", ...leaf, ca: intermediate }), TlsError, "not trusted");
  }));

/** A `TlsStore`, which holds the certificates that a node uses now, and reloads their files when it is polled. */
interface ObservedStore extends AsyncDisposable {
  readonly store: TlsStore;
  /** Returns how often the store has announced new certificates. */
  changeCount(): number;
  /** Returns its log lines, each as the level and the message, without the time of expiry. */
  logLines(): string[];
}

async function openObservedStore(files: CertificateFiles, { ca }: Authority): Promise<ObservedStore> {
  const discard = (bytes: Uint8Array): number => bytes.length;
  const logging = configureLogging({
    level: "info",
    format: "text",
    node: { id: 1, name: "node1" },
    output: { write: (bytes) => Promise.resolve(discard(bytes)), writeSync: discard },
  });
  const store = await openTlsStore({
    files: { section: "raft", ...files, ca },
    use: PEER_USE,
    requiresClientCertificate: true,
  });
  let changeCount = 0;
  store.onChange(() => changeCount += 1);
  return {
    store,
    changeCount: () => changeCount,
    logLines: () => logging.recent().map(({ level, message }) => `${level} ${message.replace(/ expires_at=.*/, "")}`),
    async [Symbol.asyncDispose](): Promise<void> {
      await store.stop();
      await logging.dispose();
    },
  };
}

/** A store loads changed files only once two polls have seen them. */
async function pollTwice(store: TlsStore): Promise<void> {
  await store.poll();
  await store.poll();
}

Deno.test("TlsStore does not load changed files at the first poll", () =>
  withFixture(async ({ trusted, good }) => {
    await using observed = await openObservedStore(good, trusted);
    const before = observed.store.current();
    // This overwrites the files of `good`, which the store watches.
    await replaceFiles(await trusted.issue("next"), good);

    await observed.store.poll();

    assertEquals(observed.store.current(), before);
  }));

Deno.test("TlsStore keeps its certificate if the new one is invalid", () =>
  withFixture(async ({ trusted, untrusted, good }) => {
    await using observed = await openObservedStore(good, trusted);
    const before = observed.store.current();
    await replaceFiles(await untrusted.issue("foreign"), good);

    await pollTwice(observed.store);

    assertEquals(observed.store.current(), before);
    assertEquals(observed.changeCount(), 0);
    assertMatch(
      observed.logLines().join("\n"),
      /^error .* code=certificate_reload_failed reason="raft.tls_cert: .*CN=foreign.*$/,
    );
  }));

Deno.test("TlsStore loads a valid certificate, even after an invalid one", () =>
  withFixture(async ({ trusted, untrusted, good }) => {
    await using observed = await openObservedStore(good, trusted);
    await replaceFiles(await untrusted.issue("foreign"), good);
    await pollTwice(observed.store);
    const next = await trusted.issue("next");
    await replaceFiles(next, good);

    await pollTwice(observed.store);

    assertEquals(observed.store.current().cert, await Deno.readTextFile(next.cert));
    assertEquals(observed.changeCount(), 1);
    assertEquals(
      observed.logLines().at(-1),
      'info Reloaded certificates code=certificates_reloaded listener=peers subject="CN=next"',
    );
  }));

Deno.test("TlsStore logs an error for an expired certificate instead of failing to open", () =>
  withFixture(async ({ trusted }) => {
    const expired = await trusted.issue("old", { lifeMs: -HOUR_MS });

    await using observed = await openObservedStore(expired, trusted);
    await observed.store.poll();

    assertMatch(observed.logLines().join("\n"), /^error .* code=certificate_not_valid .* expired on .*$/);
  }));

/** Arbitrary, but longer than `CA_DAYS`. */
const LEAF_DAYS = 50;

/**
 * Returns what `firstExpiry()` finds for a leaf that is valid for `LEAF_DAYS`. Whichever CA has issued it, the files
 * hold all three: the certificate file has a short-lived intermediate CA, and the CA file has a short-lived root and
 * the intermediate's long-lived root. The short-lived ones expire after `CA_DAYS`, and the long-lived after the leaf.
 */
function firstExpiryOfLeaf(
  issuer: "shortLivedRoot" | "longLivedRoot" | "intermediate",
): Promise<{ file: string; days: number }> {
  return withCertificates(async (directory) => {
    const shortLivedRoot = await makeAuthority(directory, "ours", CA_DAYS);
    const longLivedRoot = await makeAuthority(directory, "lasting", 2 * LEAF_DAYS);
    const intermediate = await makeIntermediate(directory, longLivedRoot);
    const authorities = { shortLivedRoot, longLivedRoot, intermediate };
    const leaf = await authorities[issuer].issue("leaf", { lifeMs: LEAF_DAYS * DAY_MS });
    const cert = await readConcatenated(leaf.cert, intermediate.ca);
    const ca = await readConcatenated(shortLivedRoot.ca, longLivedRoot.ca);

    const { file, expiresAtMs } = present(firstExpiry({ cert, ca }), "an expiry");
    return { file, days: Math.round((expiresAtMs - Date.now()) / DAY_MS) };
  });
}

Deno.test("firstExpiry() finds an issuer in the CA file that expires before the leaf", async () => {
  assertEquals(await firstExpiryOfLeaf("shortLivedRoot"), { file: "ca", days: CA_DAYS });
});

Deno.test("firstExpiry() finds an issuer in the certificate file that expires before the leaf", async () => {
  assertEquals(await firstExpiryOfLeaf("intermediate"), { file: "cert", days: CA_DAYS });
});

Deno.test("firstExpiry() ignores CAs that are not among the leaf's issuers", async () => {
  assertEquals(await firstExpiryOfLeaf("longLivedRoot"), { file: "cert", days: LEAF_DAYS });
});
