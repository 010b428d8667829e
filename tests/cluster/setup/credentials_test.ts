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
import { giveToNodes, until } from "../../kits/nodes/mod.ts";
import { makeTestTarget } from "../../kits/postgres/backup_kit.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { findProgram } from "../../kits/programs.ts";

const dropApiAddressMessage = (address: string): RegExp => new RegExp(`Remove ${address} from --api`);

const HOUR_MS = 3_600_000;
const CERTIFICATE_LIFE_MS = 3650 * 24 * HOUR_MS;
const WAIT_MS = 120_000;

/** A cluster of `pgraft init`, seen through its first node. */
class Scene {
  readonly first: InitMachine;
  readonly tokenFile: string;
  /** The member that leaves next. */
  leavingId = 3;
  isRestored = false;

  constructor(readonly shell: InitShell) {
    this.first = shell.machine("first");
    this.tokenFile = `${shell.root}/token`;
  }

  ctl(words: string, at = this.first): Promise<string> {
    return this.shell.run(`pgraft ctl --config ${at.config} ${words}`);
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
    await until(check, { what, timeoutMs: WAIT_MS, vain: this.shell.failure });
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
    await giveToNodes(`${path}.key`);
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

interface Kind {
  readonly name: string;
  /** Whether the test can choose its lifetime. */
  readonly expires: boolean;
  /** What a removal, a replacement and a restore do to it. */
  readonly afterDeparture: "valid" | "invalid" | "as the secret" | "not restored";
  issue(scene: Scene, lifeMs: number): Promise<Credential>;
}

function uniqueName(): string {
  return `n${crypto.randomUUID().slice(0, 8)}`;
}

function signLink(secret: string, lifeMs: number): string {
  const config = { api: { uiUrl: "https://localhost" } } as NodeConfig;
  return createPageLink(config, secret, { name: "link", permission: "read", expiresAtMs: Date.now() + lifeMs }).url;
}

const KINDS: readonly Kind[] = [
  {
    name: "the cluster secret, in a web UI link",
    expires: true,
    afterDeparture: "as the secret",
    async issue(scene, lifeMs): Promise<Credential> {
      const { secret = "" } = await scene.call("/v1/secret");
      const link = signLink(secret, lifeMs);
      return {
        isAccepted: async () => await scene.openLink(link) !== undefined,
        revoke: async () => assertMatch(await scene.ctl("token secret rotate"), /The CA was not replaced/),
      };
    },
  },
  {
    name: "a join token",
    expires: true,
    afterDeparture: "as the secret",
    async issue(scene, lifeMs): Promise<Credential> {
      const { token = "" } = await scene.call("/v1/join-tokens", { expires_in_ms: lifeMs });
      const { id, key } = parseJoinToken(token);
      // A wrong clock is reported only for a valid token, and consumes no node ID.
      const message = encryptJoinMessage(key, { attempt: crypto.randomUUID(), raftAddress: "127.0.0.2:1", nowMs: 0 });
      return {
        isAccepted: async () =>
          (await scene.curl(`/v1/join?token_id=${id}&message=${message}`, "-X POST")).endsWith("409"),
        revoke: () => scene.call("/v1/secret", {}),
      };
    },
  },
  {
    name: "a web UI session",
    expires: false,
    afterDeparture: "not restored",
    async issue(scene): Promise<Credential> {
      const { url, name } = await scene.call("/v1/ui/links", { name: "browser", permission: "read" });
      const token = await scene.openLink(url);
      return { isAccepted: () => scene.acceptsToken(token), revoke: () => scene.ctl(`token revoke ${name}`) };
    },
  },
  ...["read", "keys", "route", "operate", "administer"].map((permission): Kind => ({
    name: `a named token with the permission ${permission}`,
    expires: true,
    afterDeparture: "valid",
    async issue(scene, lifeMs): Promise<Credential> {
      const name = uniqueName();
      const { token } = await scene.call("/v1/tokens", { name, permission, expires_in_ms: lifeMs });
      return { isAccepted: () => scene.acceptsToken(token), revoke: () => scene.ctl(`token revoke ${name}`) };
    },
  })),
  {
    name: "the token of token_file",
    expires: false,
    afterDeparture: "valid",
    async issue(scene): Promise<Credential> {
      const token = await Deno.readTextFile(scene.tokenFile);
      return {
        isAccepted: () => scene.acceptsToken(token),
        async revoke(): Promise<void> {
          await Deno.writeTextFile(scene.tokenFile, crypto.randomUUID());
          await scene.eventually("the file is reloaded", () => scene.call("/v1/tokens"));
        },
      };
    },
  },
  {
    name: "a certificate signed with the CA's key",
    expires: true,
    afterDeparture: "valid",
    async issue(scene, lifeMs): Promise<Credential> {
      const { settings } = scene.first;
      const path = await scene.issueCertificate(lifeMs);
      const peerPort = present(/--raft-listen (\S+)/.exec(settings)?.[1], "the peer port");
      return {
        isAccepted: async () => !(await scene.curl("/", `--cert ${path} --key ${path}.key`, peerPort)).endsWith("000"),
      };
    },
  },
  {
    name: "a role's password",
    expires: true,
    afterDeparture: "valid",
    async issue(scene, lifeMs): Promise<Credential> {
      const [name, end] = [uniqueName(), new Date(Date.now() + lifeMs).toISOString()];
      await scene.ctl(`sql query -c "create user ${name} password 'secret' valid until '${end}'"`);
      const uri = `postgres://${name}:secret@127.0.0.1:${scene.first.routerPort}/postgres`;
      return {
        isAccepted: async () =>
          await scene.shell.run(`${findProgram("psql")} ${uri} -Atc 'select 1' || true`) === "1\n",
        revoke: () => scene.ctl(`database user password ${name} --yes`),
      };
    },
  },
  {
    name: "a member's replication password",
    expires: false,
    afterDeparture: "invalid",
    async issue(scene): Promise<Credential> {
      const sql = `select rolpassword from pg_authid where rolname = 'pgraft_replication_${scene.leavingId}'`;
      const readVerifier = async () => /SCRAM\S+/.exec(await scene.ctl(`sql query -c "${sql}"`))?.[0];
      const verifier = present(await readVerifier(), "a verifier");
      return {
        isAccepted: async () => await readVerifier() === verifier,
        revoke: () => scene.ctl("replication password --all"),
      };
    },
  },
];

async function checkExpiryAndRevocation(scene: Scene, { issue, expires }: Kind): Promise<void> {
  assert(await (await issue(scene, HOUR_MS)).isAccepted(), "valid");
  if (expires) assertEquals(await (await issue(scene, 1)).isAccepted(), false, "expired");
  const { revoke, isAccepted } = await issue(scene, HOUR_MS);
  if (!revoke) return;
  await revoke();
  assertEquals(await isAccepted(), false, "revoked");
}

/** Does what an operator's deployment does, or the operator after a restore. */
async function distributeSecret(scene: Scene, machines: readonly InitMachine[]): Promise<void> {
  for (const { directory } of machines) await scene.ctl(`token secret show > ${directory}/secret`);
}

async function checkDeparture(scene: Scene, isSupplied: boolean, depart: () => Promise<void>): Promise<void> {
  const isWarned = async (): Promise<boolean> =>
    (await scene.call<ClusterJson>("/v1/cluster")).findings.some(({ code }) => code === "secret_exposed");
  await scene.ctl("token secret rotate");
  assertEquals(await isWarned(), false);
  await distributeSecret(scene, [scene.first]);
  const issued = new Map<Kind, Credential>();
  for (const kind of KINDS) issued.set(kind, await kind.issue(scene, HOUR_MS));

  await depart();
  await scene.untilFaultTolerant();

  const expected = { "valid": true, "invalid": false, "as the secret": isSupplied, "not restored": !scene.isRestored };
  for (const [{ name, afterDeparture }, { isAccepted }] of issued) {
    assertEquals(await isAccepted(), expected[afterDeparture], name);
  }
  assertEquals(await isWarned(), isSupplied);
  assertMatch(await scene.curl("/readyz"), / 200$/);
}

for (const isSupplied of [false, true]) {
  Deno.test(`credentials with ${isSupplied ? "the operator's" : "a generated"} secret:`, async (t) => {
    await using target = await makeTestTarget();
    await using shell = await openInitShell();
    const scene = new Scene(shell);
    const { first, tokenFile } = scene;
    await Deno.writeTextFile(tokenFile, crypto.randomUUID(), { mode: 0o600 });
    await giveToNodes(tokenFile);
    const flags = Object.entries({ ...LONG_TIMEOUT_FLAGS, ...target.encryptedFlags }).map(([name, value]) =>
      `--${name} ${value}`
    ).join(" ");
    await shell.run(`pgraft init ${first.flags} --api-token-file ${tokenFile} ${flags}`);
    if (isSupplied) await Deno.writeTextFile(`${first.directory}/secret`, crypto.randomUUID());
    const startFirst = (): Promise<void> => {
      shell.serve(first);
      return scene.eventually("it is the primary", async () => assertMatch(await scene.curl("/primary"), / 200$/));
    };
    await startFirst();
    const second = await scene.join("second", flags);
    let third = await scene.join("third", flags);
    await scene.untilFaultTolerant();
    const aboutSecret = isSupplied ? /stays valid.*CA was not replaced/s : /no longer valid.*CA was not replaced/s;

    for (const kind of isSupplied ? [] : KINDS) {
      await t.step(`expiry and revocation of ${kind.name}`, () => checkExpiryAndRevocation(scene, kind));
    }

    await t.step("a node removes itself, and another joins", () =>
      checkDeparture(scene, isSupplied, async () => {
        const output = await scene.ctl("node remove 3 --yes", third);
        assertMatch(output, aboutSecret);
        assertMatch(output, dropApiAddressMessage(third.api));
        await scene.stop(third);
        third = await scene.join("fourth", flags);
        scene.leavingId = 4;
      }));

    await t.step("health and metrics warn before a token or a router's certificate expires", async () => {
      const { token = "" } = await scene.call("/v1/tokens", { name: "router", permission: "route" });
      const router = shell.machine("router");
      await shell.run(`umask 077; echo ${token} > router.token
        openssl req -x509 -newkey rsa:2048 -nodes -days 3 -subj /CN=router -keyout router.key -out router.crt
        pgraft router --api https://${first.api} --token-file router.token --ca-file first/ca.crt --read-only ${router.api} \\
          --read-write 127.0.0.1:${router.routerPort} --tls-cert router.crt --tls-key router.key > router.log 2>&1 &
        trap "kill $!; wait" EXIT
        until pgraft ctl --config ${first.config} health | grep 'standalone router expires'; do kill -0 $!; sleep 1; done`);
      const metrics = await scene.curl("/metrics");
      assertMatch(metrics, /code="token_expiry"/);
      assertMatch(metrics, /^pgraft_token_expiry_timestamp_seconds/m);
    });

    await t.step("a node is replaced", () =>
      checkDeparture(scene, isSupplied, async () => {
        await scene.stop(third);
        await scene.eventually("it is down", async () =>
          assertMatch(await scene.curl("/metrics"), /code="node_unreachable"/));
        third = await scene.join("replacement", `${flags} --replace node4`);
      }));

    await t.step(
      "three nodes are restored with their configuration",
      () =>
        checkDeparture(scene, isSupplied, async () => {
          if (isSupplied) await distributeSecret(scene, [second, third]);
          await scene.ctl("backup create last");
          for (const machine of [third, second, first]) {
            await scene.stop(machine);
            await shell.run(`rm -r ${machine.directory}/data/*`);
          }
          assertMatch(await shell.run(`pgraft restore --config ${first.config} --to last`), aboutSecret);
          for (const { config } of [second, third]) await shell.run(`pgraft restore --config ${config} --to last`);
          await startFirst();
          scene.isRestored = true;
          if (!isSupplied) await distributeSecret(scene, [second, third]);
          for (const machine of [second, third]) shell.serve(machine);
        }),
    );

    await t.step("a node starts with expired certificates, and no fault tolerance is claimed", async () => {
      const path = await scene.issueCertificate(1);
      await scene.stop(second);
      const edits = `s,^tls_cert .*,tls_cert = ${path},; s,^tls_key .*,tls_key = ${path}.key,`;
      for (const section of ["api", "postgresql"]) {
        await shell.run(`sed -Ei '/^.${section}.$/,/^$/ { ${edits} }' ${second.config}`);
      }
      shell.serve(second);
      await scene.eventually("status names the expiry", async () => {
        const { service } = await scene.call<ClusterJson>("/v1/cluster");
        assertEquals([service?.spare_nodes, service?.text], [
          0,
          "Writable on node1, but a certificate of node2 has expired",
        ]);
      });
      assertMatch(await scene.curl("/livez", "", second.api), /000$/);
      assertMatch(await scene.curl("/metrics", "--insecure", second.api), /^pgraft_certificate_expiry.*"postgresql"/m);
    });
  });
}
