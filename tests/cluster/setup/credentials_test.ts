/**
 * Takes each kind of credential through expiry, revocation, and three ways in which a node departs: its removal, its
 * replacement, and a restore of the cluster. A node's own key is covered by tests/cluster/nodes/removed_test.ts.
 *
 * Every node knows the cluster secret, which signs web UI links and join tokens. When a node departs, pgraft replaces a
 * secret that it has generated, but only warns about one that the operator has supplied. There is a test for each case.
 * Its steps share a cluster of three nodes and run in order. A machine is a node's directory and ports.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { X509Certificate } from "node:crypto";
import { present } from "../../../base/mod.ts";
import { generateTlsKey, issueNodeCertificate } from "../../../server/members/credentials/certificates.ts";
import { encryptJoinMessage, parseJoinToken } from "../../../server/members/credentials/join_token.ts";
import type { NodeConfig } from "../../../server/platform/config/node_config.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { createPageLink } from "../../../server/web_ui/links.ts";
import { type InitMachine, type InitShell, joinTokensIn, openInitShell } from "../../kits/nodes/init_kit.ts";
import { chownToNodeUser, until } from "../../kits/nodes/mod.ts";
import { createTestRepository } from "../../kits/postgres/backup_kit.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { findProgram } from "../../kits/programs.ts";

const HOUR_MS = 3_600_000;
/** The fixed lifetime of the certificates that pgraft issues to nodes. */
const CERTIFICATE_LIFE_MS = 3650 * 24 * HOUR_MS;
/** A lifetime that is over before the credential can be used. */
const INSTANT_MS = 1;
const WAIT_MS = 120_000;
/** The end of curl's output if the TLS handshake fails. */
const NO_HTTP_STATUS = /000$/;

/** A cluster that was created with `pgraft init`. Commands and requests go to its first node. */
class Fixture {
  readonly first: InitMachine;
  /** It holds the API token with which the test itself authenticates. */
  readonly tokenFile: string;
  /** The ID of the node that departs next. */
  departingId = 3;
  isRestored = false;

  /** @param flags The flags of `pgraft init` that all nodes share. */
  constructor(readonly shell: InitShell, readonly flags: string, readonly isSecretSupplied: boolean) {
    this.first = shell.machine("first");
    this.tokenFile = `${shell.root}/token`;
  }

  async initFirst(): Promise<void> {
    await Deno.writeTextFile(this.tokenFile, crypto.randomUUID(), { mode: 0o600 });
    await chownToNodeUser(this.tokenFile);
    await this.shell.run(`pgraft init ${this.first.flags} --api-token-file ${this.tokenFile} ${this.flags}`);
    // Replacing the secret that `pgraft init` has generated makes it the operator's.
    if (this.isSecretSupplied) await Deno.writeTextFile(`${this.first.directory}/secret`, crypto.randomUUID());
  }

  async startFirst(): Promise<void> {
    this.shell.serve(this.first);
    await this.eventually("it is the primary", async () => assertMatch(await this.curl("/primary"), / 200$/));
  }

  ctl(args: string, machine = this.first): Promise<string> {
    return this.shell.run(`pgraft ctl --config ${machine.config} ${args}`);
  }

  /** Returns the body, followed by the status. */
  curl(path: string, options = "", address = this.first.api): Promise<string> {
    const ca = `${this.first.directory}/ca.crt`;
    return this.shell.run(`curl -s -w ' %{http_code}' --cacert ${ca} ${options} 'https://${address}${path}' || true`);
  }

  /** Sends an authenticated request, which is a POST if it has a body, and returns its successful response. */
  async call<T = Record<string, string>>(path: string, body?: object): Promise<T> {
    const data = body ? `--json '${JSON.stringify(body)}'` : "";
    const text = await this.curl(path, `--oauth2-bearer $(cat ${this.tokenFile}) ${data}`);
    assertMatch(text, / 20\d$/);
    return JSON.parse(text.replace(/\d+$/, ""));
  }

  /** A token that only lacks the permission for this request (403) counts as accepted. */
  async acceptsToken(token = ""): Promise<boolean> {
    const text = await this.curl("/v1/tokens", `--oauth2-bearer ${token}`);
    assertMatch(text, / (200|401|403)$/);
    return !text.endsWith("401");
  }

  /** Returns the session's token; undefined if the link is rejected. */
  async openLink(url = ""): Promise<string | undefined> {
    const text = await this.curl("/v1/ui/session", `-X POST --oauth2-bearer '${url.split("#link=")[1]}'`);
    assertMatch(text, / (20\d|401)$/);
    return /"token":"(.*?)"/.exec(text)?.[1];
  }

  async eventually(what: string, check: () => Promise<void>): Promise<void> {
    await until(check, { what, timeoutMs: WAIT_MS, abortIf: this.shell.failure });
  }

  /** Waits until there are a primary and two streaming standbys again. */
  untilFaultTolerant(): Promise<void> {
    return this.eventually("three nodes serve", async () => {
      const { service, members } = await this.call<ClusterJson>("/v1/cluster");
      // The number of nodes that may still fail.
      assertEquals(service?.spare_nodes, 1);
      assertEquals(members.filter(({ state }) => state === "streaming").length, 2);
    });
  }

  async join(name: string, extraFlags = ""): Promise<InitMachine> {
    const machine = this.shell.machine(name);
    const [token] = joinTokensIn(await this.ctl("token join"));
    await this.shell.run(`pgraft init ${machine.flags} --join ${token} ${this.flags} ${extraFlags}`);
    this.shell.serve(machine);
    return machine;
  }

  /** Returns the path of a certificate of the cluster's CA. Its key has the same path with `.key`. */
  async issueCertificate(lifeMs: number): Promise<string> {
    const { directory } = this.first;
    const authority = {
      certificate: new X509Certificate(await Deno.readTextFile(`${directory}/ca.crt`)),
      key: await Deno.readTextFile(`${directory}/ca.key`),
    };
    const node = { name: uniqueName(), hosts: ["127.0.0.1"], key: generateTlsKey() };
    // The lifetime is fixed, so the certificate is backdated. Validity is checked to the second, inclusively,
    // so it is backdated by two more seconds.
    const issuedAtMs = Date.now() + lifeMs - CERTIFICATE_LIFE_MS - 2000;
    const path = `${this.shell.root}/${node.name}.pem`;
    await Deno.writeTextFile(path, issueNodeCertificate(authority, node, issuedAtMs).toString());
    await Deno.writeTextFile(`${path}.key`, node.key, { mode: 0o600 });
    await chownToNodeUser(`${path}.key`);
    return path;
  }

  stop({ config }: InitMachine): Promise<string> {
    return this.shell.run(`pgraft stop --postgres --config ${config}`);
  }

  /** Copies the current cluster secret to the machines, as an operator would. */
  async distributeSecret(machines: readonly InitMachine[]): Promise<void> {
    for (const { directory } of machines) await this.ctl(`token secret show > ${directory}/secret`);
  }

  /** Whether the status warns that a departed node still knows the current secret. */
  async warnsOfExposedSecret(): Promise<boolean> {
    const { findings } = await this.call<ClusterJson>("/v1/cluster");
    return findings.some(({ code }) => code === "secret_exposed");
  }
}

interface Credential {
  /** May consume the credential. */
  isAccepted(): Promise<boolean>;
  revoke?(): Promise<unknown>;
}

interface CredentialKind {
  readonly name: string;
  /** Whether the test can choose its lifetime. */
  readonly expires: boolean;
  /** @default {true} */
  readonly isRevocable?: boolean;
  /** What a removal, a replacement and a restore do to it. `survivesDeparture()` turns this into the expectation. */
  readonly afterDeparture: "valid" | "invalid" | "valid if the secret is supplied" | "valid until a restore";
  /** Creates a new credential that lasts for `lifeMs`, if the kind lets the test choose that. */
  issue(fixture: Fixture, lifeMs: number): Promise<Credential>;
}

function uniqueName(): string {
  return `n${crypto.randomUUID().slice(0, 8)}`;
}

function signLink(secret: string, lifeMs: number): string {
  // No other setting affects the link.
  const config = { api: { uiUrl: "https://localhost" } } as NodeConfig;
  return createPageLink(config, secret, { name: "link", permission: "read", expiresAtMs: Date.now() + lifeMs }).url;
}

const CREDENTIAL_KINDS: readonly CredentialKind[] = [
  {
    name: "the cluster secret, in a web UI link",
    expires: true,
    afterDeparture: "valid if the secret is supplied",
    async issue(fixture, lifeMs): Promise<Credential> {
      const { secret = "" } = await fixture.call("/v1/secret");
      const link = signLink(secret, lifeMs);
      return {
        isAccepted: async () => await fixture.openLink(link) !== undefined,
        revoke: async () => assertMatch(await fixture.ctl("token secret rotate"), /The CA was not replaced/),
      };
    },
  },
  {
    name: "a join token",
    expires: true,
    afterDeparture: "valid if the secret is supplied",
    async issue(fixture, lifeMs): Promise<Credential> {
      const { token = "" } = await fixture.call("/v1/join-tokens", { expires_in_ms: lifeMs });
      const { id, key } = parseJoinToken(token);
      // The request has a wrong clock, so that no node joins. That is reported (409) only for a valid token.
      const message = encryptJoinMessage(key, { attempt: crypto.randomUUID(), raftAddress: "127.0.0.2:1", nowMs: 0 });
      return {
        isAccepted: async () =>
          (await fixture.curl(`/v1/join?token_id=${id}&message=${message}`, "-X POST")).endsWith("409"),
        // This replaces the cluster secret.
        revoke: () => fixture.call("/v1/secret", {}),
      };
    },
  },
  {
    name: "a web UI session",
    expires: false,
    afterDeparture: "valid until a restore",
    async issue(fixture): Promise<Credential> {
      const { url, name } = await fixture.call("/v1/ui/links", { name: "browser", permission: "read" });
      const token = await fixture.openLink(url);
      return { isAccepted: () => fixture.acceptsToken(token), revoke: () => fixture.ctl(`token revoke ${name}`) };
    },
  },
  ...["read", "keys", "route", "operate", "administer"].map((permission): CredentialKind => ({
    name: `a named token with the permission ${permission}`,
    expires: true,
    afterDeparture: "valid",
    async issue(fixture, lifeMs): Promise<Credential> {
      const name = uniqueName();
      const { token } = await fixture.call("/v1/tokens", { name, permission, expires_in_ms: lifeMs });
      return { isAccepted: () => fixture.acceptsToken(token), revoke: () => fixture.ctl(`token revoke ${name}`) };
    },
  })),
  {
    name: "the token of token_file",
    expires: false,
    afterDeparture: "valid",
    async issue(fixture): Promise<Credential> {
      const token = await Deno.readTextFile(fixture.tokenFile);
      return {
        isAccepted: () => fixture.acceptsToken(token),
        async revoke(): Promise<void> {
          await Deno.writeTextFile(fixture.tokenFile, crypto.randomUUID());
          await fixture.eventually("the file is reloaded", () => fixture.call("/v1/tokens"));
        },
      };
    },
  },
  {
    name: "a certificate signed with the CA's key",
    expires: true,
    isRevocable: false,
    afterDeparture: "valid",
    async issue(fixture, lifeMs): Promise<Credential> {
      const { settings } = fixture.first;
      const path = await fixture.issueCertificate(lifeMs);
      const peerPort = present(/--raft-listen (\S+)/.exec(settings)?.[1], "the peer port");
      return {
        isAccepted: async () =>
          !NO_HTTP_STATUS.test(await fixture.curl("/", `--cert ${path} --key ${path}.key`, peerPort)),
      };
    },
  },
  {
    name: "a role's password",
    expires: true,
    afterDeparture: "valid",
    async issue(fixture, lifeMs): Promise<Credential> {
      const [name, end] = [uniqueName(), new Date(Date.now() + lifeMs).toISOString()];
      await fixture.ctl(`sql query -c "create user ${name} password 'secret' valid until '${end}'"`);
      const uri = `postgres://${name}:secret@127.0.0.1:${fixture.first.routerPort}/postgres`;
      return {
        isAccepted: async () =>
          await fixture.shell.run(`${findProgram("psql")} ${uri} -Atc 'select 1' || true`) === "1\n",
        revoke: () => fixture.ctl(`database user password ${name} --yes`),
      };
    },
  },
  {
    name: "the departing node's replication password",
    expires: false,
    afterDeparture: "invalid",
    async issue(fixture): Promise<Credential> {
      // The test does not know the password. It counts as accepted while its SCRAM verifier is unchanged.
      const sql = `select rolpassword from pg_authid where rolname = 'pgraft_replication_${fixture.departingId}'`;
      const readVerifier = async () => /SCRAM\S+/.exec(await fixture.ctl(`sql query -c "${sql}"`))?.[0];
      const verifier = present(await readVerifier(), "a verifier");
      return {
        isAccepted: async () => await readVerifier() === verifier,
        revoke: () => fixture.ctl("replication password --all"),
      };
    },
  },
];

async function testLifetime(t: Deno.TestContext, fixture: Fixture, kind: CredentialKind): Promise<void> {
  const { name, issue, expires, isRevocable = true } = kind;

  await t.step(`${name} is accepted while it is valid`, async () => {
    const credential = await issue(fixture, HOUR_MS);

    assertEquals(await credential.isAccepted(), true);
  });

  if (expires) {
    await t.step(`${name} is rejected once it has expired`, async () => {
      const credential = await issue(fixture, INSTANT_MS);

      assertEquals(await credential.isAccepted(), false);
    });
  }

  if (isRevocable) {
    await t.step(`${name} is rejected once it is revoked`, async () => {
      const credential = await issue(fixture, HOUR_MS);

      await credential.revoke?.();

      assertEquals(await credential.isAccepted(), false);
    });
  }
}

function survivesDeparture({ afterDeparture }: CredentialKind, fixture: Fixture): boolean {
  return {
    "valid": true,
    "invalid": false,
    "valid if the secret is supplied": fixture.isSecretSupplied,
    "valid until a restore": !fixture.isRestored,
  }[afterDeparture];
}

/** Issues a credential of each kind, lets a node depart, and checks in steps which are still accepted. */
async function testDeparture(t: Deno.TestContext, fixture: Fixture, depart: () => Promise<void>): Promise<void> {
  await t.step("beforehand, a rotated secret is not reported as exposed", async () => {
    await fixture.ctl("token secret rotate");

    assertEquals(await fixture.warnsOfExposedSecret(), false);
  });
  await fixture.distributeSecret([fixture.first]);
  const issued = new Map<CredentialKind, Credential>();
  for (const kind of CREDENTIAL_KINDS) issued.set(kind, await kind.issue(fixture, HOUR_MS));

  await depart();
  await fixture.untilFaultTolerant();

  for (const [kind, credential] of issued) {
    const isValid = survivesDeparture(kind, fixture);
    await t.step(`${kind.name} is ${isValid ? "still accepted" : "rejected"}`, async () => {
      assertEquals(await credential.isAccepted(), isValid);
    });
  }
  await t.step(`the secret is ${fixture.isSecretSupplied ? "" : "not "}reported as exposed`, async () => {
    assertEquals(await fixture.warnsOfExposedSecret(), fixture.isSecretSupplied);
  });
  await t.step("the first node is ready", async () => {
    assertMatch(await fixture.curl("/readyz"), / 200$/);
  });
}

/** What the command of a departure says about the secret and the CA. */
function secretNotice({ isSecretSupplied }: Fixture): RegExp {
  return isSecretSupplied ? /stays valid.*CA was not replaced/s : /no longer valid.*CA was not replaced/s;
}

/** Node 3 removes itself, and node 4 joins. Returns the machine of node 4. */
async function removeNode3(t: Deno.TestContext, fixture: Fixture, node3: InitMachine): Promise<InitMachine> {
  const output = await fixture.ctl("node remove 3 --yes", node3);

  await t.step("the command says what has become of the secret", () => assertMatch(output, secretNotice(fixture)));
  await t.step("the command says to stop using the node's API address", () => {
    assertMatch(output, new RegExp(`Remove ${node3.api} from --api`));
  });

  await fixture.stop(node3);
  fixture.departingId = 4;
  return await fixture.join("fourth");
}

/** Returns the machine of the replacement. */
async function replaceNode4(fixture: Fixture, node4: InitMachine): Promise<InitMachine> {
  await fixture.stop(node4);
  await fixture.eventually("the node is reported as unreachable", async () => {
    assertMatch(await fixture.curl("/metrics"), /code="node_unreachable"/);
  });
  return await fixture.join("replacement", "--replace node4");
}

/** Wipes the data of all nodes, and restores it from a backup. Their configuration stays. */
async function restoreAll(t: Deno.TestContext, fixture: Fixture, standbys: readonly InitMachine[]): Promise<void> {
  const { shell, first, isSecretSupplied } = fixture;
  const restore = ({ config }: InitMachine): Promise<string> =>
    shell.run(`pgraft restore --config ${config} --to last`);
  if (isSecretSupplied) await fixture.distributeSecret(standbys);
  await fixture.ctl("backup create last");
  for (const machine of [first, ...standbys].toReversed()) {
    await fixture.stop(machine);
    await shell.run(`rm -r ${machine.directory}/data/*`);
  }

  const output = await restore(first);
  await t.step("the command says what has become of the secret", () => assertMatch(output, secretNotice(fixture)));

  for (const machine of standbys) await restore(machine);
  await fixture.startFirst();
  fixture.isRestored = true;
  // The restore has replaced a generated secret.
  if (!isSecretSupplied) await fixture.distributeSecret(standbys);
  for (const machine of standbys) shell.serve(machine);
}

/** Runs a standalone router, whose certificate has three days left, until `ctl health` warns about that. */
async function runRouterUntilHealthWarns(fixture: Fixture): Promise<void> {
  const { shell, first } = fixture;
  const { token = "" } = await fixture.call("/v1/tokens", { name: "router", permission: "route" });
  const router = shell.machine("router");
  const warning = "certificate of .*(token router) expires soon";

  // $! is the router. The loop fails if it has exited, and the trap stops it at the end.
  await shell.run(`umask 077; echo ${token} > router.token
    openssl req -x509 -newkey rsa:2048 -nodes -days 3 -subj /CN=router -keyout router.key -out router.crt
    pgraft router --api https://${first.api} --token-file router.token --ca-file first/ca.crt \\
      --read-only ${router.api} --read-write 127.0.0.1:${router.routerPort} \\
      --tls-cert router.crt --tls-key router.key > router.log 2>&1 &
    trap "kill $!; wait" EXIT
    until pgraft ctl --config ${first.config} health | grep '${warning}'; do kill -0 $!; sleep 1; done`);
}

async function testExpiryWarnings(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  await t.step("health warns before a router's certificate expires", () => runRouterUntilHealthWarns(fixture));

  // Earlier steps have left named tokens that expire within an hour.
  await t.step("the metrics warn before a token expires", async () => {
    const metrics = await fixture.curl("/metrics");

    assertMatch(metrics, /code="token_expiry"/);
    assertMatch(metrics, /^pgraft_token_expiry_timestamp_seconds/m);
  });
}

/** Restarts node 2 with an expired certificate for its API and for PostgreSQL. */
async function testExpiredNode(t: Deno.TestContext, fixture: Fixture, node2: InitMachine): Promise<void> {
  const path = await fixture.issueCertificate(INSTANT_MS);
  await fixture.stop(node2);
  const setCertificate = `s,^tls_cert .*,tls_cert = ${path},; s,^tls_key .*,tls_key = ${path}.key,`;
  for (const section of ["api", "postgresql"]) {
    await fixture.shell.run(`sed -Ei '/^.${section}.$/,/^$/ { ${setCertificate} }' ${node2.config}`);
  }
  fixture.shell.serve(node2);

  await t.step("does not count toward fault tolerance", async () => {
    await fixture.eventually("status names the expiry", async () => {
      const { service } = await fixture.call<ClusterJson>("/v1/cluster");
      // Only two of the three nodes count, so no further one may fail.
      assertEquals(service?.spare_nodes, 0);
      assertEquals(service?.text, "Writable on node1, but a certificate of node2 has expired");
    });
  });

  await t.step("is rejected by a client that verifies it", async () => {
    assertMatch(await fixture.curl("/livez", "", node2.api), NO_HTTP_STATUS);
  });

  await t.step("still serves the metric of the expiry", async () => {
    const metrics = await fixture.curl("/metrics", "--insecure", node2.api);

    assertMatch(metrics, /^pgraft_certificate_expiry.*"postgresql"/m);
  });
}

async function testCredentials(
  t: Deno.TestContext,
  { isSecretSupplied }: { isSecretSupplied: boolean },
): Promise<void> {
  await using repository = await createTestRepository();
  await using shell = await openInitShell();
  const flags = Object.entries({ ...LONG_TIMEOUT_FLAGS, ...repository.encryptedFlags })
    .map(([name, value]) => `--${name} ${value}`).join(" ");
  const fixture = new Fixture(shell, flags, isSecretSupplied);
  await fixture.initFirst();
  await fixture.startFirst();
  const second = await fixture.join("second");
  // The third node is the one that departs, so its machine changes.
  let third = await fixture.join("third");
  await fixture.untilFaultTolerant();

  // Lifetimes do not depend on where the secret comes from, so one of the two tests covers them.
  if (!isSecretSupplied) {
    for (const kind of CREDENTIAL_KINDS) await testLifetime(t, fixture, kind);
  }

  await t.step("when a node removes itself,", (t) =>
    testDeparture(t, fixture, async () => {
      third = await removeNode3(t, fixture, third);
    }));

  await testExpiryWarnings(t, fixture);

  await t.step("when a node is replaced,", (t) =>
    testDeparture(t, fixture, async () => {
      third = await replaceNode4(fixture, third);
    }));

  await t.step("when the cluster is restored,", async (t) => {
    await testDeparture(t, fixture, () => restoreAll(t, fixture, [second, third]));
  });

  await t.step("a node that starts with expired certificates", (t) => testExpiredNode(t, fixture, second));
}

Deno.test("credentials with a generated secret:", (t) => testCredentials(t, { isSecretSupplied: false }));

Deno.test("credentials with the operator's secret:", (t) => testCredentials(t, { isSecretSupplied: true }));
