/**
 * Takes each kind of credential through expiry, revocation, node removal, replacement and restore. A member's key needs
 * a client of the peer protocol, which tests/cluster/nodes/removed_test.ts has.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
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

const dropApiAddressMessage = (address: string): RegExp => new RegExp(`Remove ${address} from --api`);

const HOUR_MS = 3_600_000;
const CERTIFICATE_LIFE_MS = 3650 * 24 * HOUR_MS;
const WAIT_MS = 120_000;

/** A cluster that was created with `pgraft init`. Commands and requests go to its first node. */
class Fixture {
  readonly first: InitMachine;
  readonly tokenFile: string;
  /** The member that leaves next. */
  leavingId = 3;
  isRestored = false;

  constructor(readonly shell: InitShell) {
    this.first = shell.machine("first");
    this.tokenFile = `${shell.root}/token`;
  }

  ctl(args: string, machine = this.first): Promise<string> {
    return this.shell.run(`pgraft ctl --config ${machine.config} ${args}`);
  }

  /** Returns the body, followed by the status. */
  curl(path: string, options = "", address = this.first.api): Promise<string> {
    const ca = `${this.first.directory}/ca.crt`;
    return this.shell.run(`curl -s -w ' %{http_code}' --cacert ${ca} ${options} 'https://${address}${path}' || true`);
  }

  async call<T = Record<string, string>>(path: string, body?: object): Promise<T> {
    const data = body ? `--json '${JSON.stringify(body)}'` : "";
    const text = await this.curl(path, `--oauth2-bearer $(cat ${this.tokenFile}) ${data}`);
    assertMatch(text, / 20\d$/);
    return JSON.parse(text.replace(/\d+$/, ""));
  }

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

  untilFaultTolerant(): Promise<void> {
    return this.eventually("three nodes serve", async () => {
      const { service, members } = await this.call<ClusterJson>("/v1/cluster");
      assertEquals([service?.spare_nodes, members.filter(({ state }) => state === "streaming").length], [1, 2]);
    });
  }

  async join(name: string, flags = ""): Promise<InitMachine> {
    const machine = this.shell.machine(name);
    const [token] = joinTokensIn(await this.ctl("token join"));
    await this.shell.run(`pgraft init ${machine.flags} --join ${token} ${flags}`);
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
    // Validity is checked to the second, inclusively.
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
  /** What a removal, a replacement and a restore do to it. */
  readonly afterDeparture: "valid" | "invalid" | "valid if the secret is supplied" | "valid until a restore";
  issue(fixture: Fixture, lifeMs: number): Promise<Credential>;
}

function uniqueName(): string {
  return `n${crypto.randomUUID().slice(0, 8)}`;
}

function signLink(secret: string, lifeMs: number): string {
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
      // A wrong clock is reported only for a valid token, and consumes no node ID.
      const message = encryptJoinMessage(key, { attempt: crypto.randomUUID(), raftAddress: "127.0.0.2:1", nowMs: 0 });
      return {
        isAccepted: async () =>
          (await fixture.curl(`/v1/join?token_id=${id}&message=${message}`, "-X POST")).endsWith("409"),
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
    afterDeparture: "valid",
    async issue(fixture, lifeMs): Promise<Credential> {
      const { settings } = fixture.first;
      const path = await fixture.issueCertificate(lifeMs);
      const peerPort = present(/--raft-listen (\S+)/.exec(settings)?.[1], "the peer port");
      return {
        isAccepted: async () =>
          !(await fixture.curl("/", `--cert ${path} --key ${path}.key`, peerPort)).endsWith("000"),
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
    name: "a member's replication password",
    expires: false,
    afterDeparture: "invalid",
    async issue(fixture): Promise<Credential> {
      const sql = `select rolpassword from pg_authid where rolname = 'pgraft_replication_${fixture.leavingId}'`;
      const readVerifier = async () => /SCRAM\S+/.exec(await fixture.ctl(`sql query -c "${sql}"`))?.[0];
      const verifier = present(await readVerifier(), "a verifier");
      return {
        isAccepted: async () => await readVerifier() === verifier,
        revoke: () => fixture.ctl("replication password --all"),
      };
    },
  },
];

async function checkExpiryAndRevocation(fixture: Fixture, { issue, expires }: CredentialKind): Promise<void> {
  assert(await (await issue(fixture, HOUR_MS)).isAccepted(), "valid");

  if (expires) assertEquals(await (await issue(fixture, 1)).isAccepted(), false, "expired");

  const { revoke, isAccepted } = await issue(fixture, HOUR_MS);
  if (!revoke) return;
  await revoke();
  assertEquals(await isAccepted(), false, "revoked");
}

/** Copies the current cluster secret to the machines, as an operator would. */
async function distributeSecret(fixture: Fixture, machines: readonly InitMachine[]): Promise<void> {
  for (const { directory } of machines) await fixture.ctl(`token secret show > ${directory}/secret`);
}

/**
 * Issues a credential of each kind, runs `depart`, and checks which are still accepted. pgraft replaces a secret that
 * it has generated, but only warns about one that the operator has supplied.
 */
async function checkDeparture(fixture: Fixture, isSupplied: boolean, depart: () => Promise<void>): Promise<void> {
  const isWarned = async (): Promise<boolean> =>
    (await fixture.call<ClusterJson>("/v1/cluster")).findings.some(({ code }) => code === "secret_exposed");

  await fixture.ctl("token secret rotate");
  assertEquals(await isWarned(), false);
  await distributeSecret(fixture, [fixture.first]);
  const issued = new Map<CredentialKind, Credential>();
  for (const kind of CREDENTIAL_KINDS) issued.set(kind, await kind.issue(fixture, HOUR_MS));

  await depart();
  await fixture.untilFaultTolerant();

  const expected = {
    "valid": true,
    "invalid": false,
    "valid if the secret is supplied": isSupplied,
    "valid until a restore": !fixture.isRestored,
  };
  for (const [{ name, afterDeparture }, { isAccepted }] of issued) {
    assertEquals(await isAccepted(), expected[afterDeparture], name);
  }
  assertEquals(await isWarned(), isSupplied);
  assertMatch(await fixture.curl("/readyz"), / 200$/);
}

for (const isSupplied of [false, true]) {
  Deno.test(`credentials with ${isSupplied ? "the operator's" : "a generated"} secret:`, async (t) => {
    await using target = await createTestRepository();
    await using shell = await openInitShell();
    const fixture = new Fixture(shell);
    const { first, tokenFile } = fixture;
    await Deno.writeTextFile(tokenFile, crypto.randomUUID(), { mode: 0o600 });
    await chownToNodeUser(tokenFile);

    const flags = Object.entries({ ...LONG_TIMEOUT_FLAGS, ...target.encryptedFlags }).map(([name, value]) =>
      `--${name} ${value}`
    ).join(" ");
    await shell.run(`pgraft init ${first.flags} --api-token-file ${tokenFile} ${flags}`);
    if (isSupplied) await Deno.writeTextFile(`${first.directory}/secret`, crypto.randomUUID());

    const startFirst = (): Promise<void> => {
      shell.serve(first);
      return fixture.eventually(
        "the first node is the primary",
        async () => assertMatch(await fixture.curl("/primary"), / 200$/),
      );
    };
    await startFirst();
    const second = await fixture.join("second", flags);
    let third = await fixture.join("third", flags);
    await fixture.untilFaultTolerant();
    const secretNotice = isSupplied ? /stays valid.*CA was not replaced/s : /no longer valid.*CA was not replaced/s;

    for (const kind of isSupplied ? [] : CREDENTIAL_KINDS) {
      await t.step(`expiry and revocation of ${kind.name}`, () => checkExpiryAndRevocation(fixture, kind));
    }

    await t.step("a node removes itself, and another joins", () =>
      checkDeparture(fixture, isSupplied, async () => {
        const output = await fixture.ctl("node remove 3 --yes", third);
        assertMatch(output, secretNotice);
        assertMatch(output, dropApiAddressMessage(third.api));

        await fixture.stop(third);
        third = await fixture.join("fourth", flags);
        fixture.leavingId = 4;
      }));

    await t.step("health and metrics warn before a token or a router's certificate expires", async () => {
      const { token = "" } = await fixture.call("/v1/tokens", { name: "router", permission: "route" });
      const router = shell.machine("router");
      await shell.run(`umask 077; echo ${token} > router.token
        openssl req -x509 -newkey rsa:2048 -nodes -days 3 -subj /CN=router -keyout router.key -out router.crt
        pgraft router --api https://${first.api} --token-file router.token --ca-file first/ca.crt --read-only ${router.api} \\
          --read-write 127.0.0.1:${router.routerPort} --tls-cert router.crt --tls-key router.key > router.log 2>&1 &
        trap "kill $!; wait" EXIT
        until pgraft ctl --config ${first.config} health | grep 'standalone router expires'; do kill -0 $!; sleep 1; done`);

      const metrics = await fixture.curl("/metrics");
      assertMatch(metrics, /code="token_expiry"/);
      assertMatch(metrics, /^pgraft_token_expiry_timestamp_seconds/m);
    });

    await t.step("a node is replaced", () =>
      checkDeparture(fixture, isSupplied, async () => {
        await fixture.stop(third);
        await fixture.eventually("the node is reported as unreachable", async () =>
          assertMatch(await fixture.curl("/metrics"), /code="node_unreachable"/));
        third = await fixture.join("replacement", `${flags} --replace node4`);
      }));

    await t.step(
      "three nodes are restored with their configuration",
      () =>
        checkDeparture(fixture, isSupplied, async () => {
          if (isSupplied) await distributeSecret(fixture, [second, third]);
          await fixture.ctl("backup create last");
          for (const machine of [third, second, first]) {
            await fixture.stop(machine);
            await shell.run(`rm -r ${machine.directory}/data/*`);
          }

          assertMatch(await shell.run(`pgraft restore --config ${first.config} --to last`), secretNotice);
          for (const { config } of [second, third]) await shell.run(`pgraft restore --config ${config} --to last`);
          await startFirst();
          fixture.isRestored = true;
          if (!isSupplied) await distributeSecret(fixture, [second, third]);
          for (const machine of [second, third]) shell.serve(machine);
        }),
    );

    await t.step("a node starts with expired certificates, and no fault tolerance is claimed", async () => {
      const path = await fixture.issueCertificate(1);
      await fixture.stop(second);
      const edits = `s,^tls_cert .*,tls_cert = ${path},; s,^tls_key .*,tls_key = ${path}.key,`;
      for (const section of ["api", "postgresql"]) {
        await shell.run(`sed -Ei '/^.${section}.$/,/^$/ { ${edits} }' ${second.config}`);
      }
      shell.serve(second);

      await fixture.eventually("status names the expiry", async () => {
        const { service } = await fixture.call<ClusterJson>("/v1/cluster");
        assertEquals([service?.spare_nodes, service?.text], [
          0,
          "Writable on node1, but a certificate of node2 has expired",
        ]);
      });

      // curl prints the status 000 if the TLS handshake fails.
      assertMatch(await fixture.curl("/livez", "", second.api), /000$/);
      assertMatch(
        await fixture.curl("/metrics", "--insecure", second.api),
        /^pgraft_certificate_expiry.*"postgresql"/m,
      );
    });
  });
}
