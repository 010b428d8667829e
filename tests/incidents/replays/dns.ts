import { assertEquals } from "@std/assert";
import { NetworkNamespace } from "../../kits/base/network.ts";
import { switchOver } from "../faults.ts";
import type { Replays, Scene } from "../replay.ts";
import type { Host } from "../testbed/host.ts";
import { GATEWAY, waitFor } from "../testbed/testbed.ts";

/** An address that is reserved for documentation. */
const UNRESPONSIVE_SERVER = "192.0.2.53";
/** Frames to this address reach no host, and cause no error. */
const UNUSED_MAC = "02:00:00:00:00:ff";

async function canResolve(host: Host, name: string): Promise<boolean> {
  return (await host.trySh(`RES_OPTIONS='timeout:1 attempts:1' getent ahosts ${name}`)).code === 0;
}

/** Drops all queries to the name server until the result is disposed of. */
async function stopNameServer(scene: Scene): Promise<AsyncDisposable> {
  const hub = NetworkNamespace.current();
  await hub.nft("table inet dns { chain queries { type filter hook input priority 0; udp dport 53 drop; }; }");
  await scene.verifyFault("lookups time out", async () => !await canResolve(scene.standby, scene.primary.address));
  return { [Symbol.asyncDispose]: async () => void await hub.nft("delete table inet dns") };
}

export const REPLAYS: Replays = {
  "dns/crash-without-dns": {
    addressing: "names",
    run: async (scene) => {
      const { primary } = scene;
      await using _outage = await stopNameServer(scene);
      using session = await primary.connect();
      await primary.sh(`kill -KILL ${(await session.query("select pg_backend_pid()")).rows[0]}`);
      await scene.verifyFault("the backend crashes", () => primary.serverLog().includes("terminated by signal 9"));
      await scene.expectWrites();
    },
  },

  "dns/dns-outage": {
    addressing: "names",
    run: async (scene) => {
      await using _outage = await stopNameServer(scene);
      await scene.hold(30_000);
      await scene.expectWrites();
    },
  },

  "dns/unreachable-aaaa-records": {
    addressing: "names",
    run: async (scene) => {
      const { testbed, primary, standby } = scene;
      for (const host of testbed.nodes) {
        // With a global address and a default route, the resolver prefers IPv6.
        await host.sh(`
          ip addr add 2001:db8:1::${host.id}/64 dev eth0 nodad
          ip neigh add fe80::1 lladdr ${UNUSED_MAC} dev eth0
          ip route add default via fe80::1 dev eth0`);
        testbed.dnsRecords.set(host.address, [testbed.network.hostOf(host.id), `2001:db8:2::${host.id}`]);
      }
      await scene.verifyFault(
        "lookups return the IPv6 address first",
        async () => (await standby.sh(`getent ahosts ${primary.address}`)).startsWith("2001:db8:2::"),
      );
      await scene.hold();
      await scene.expectWrites();
      await switchOver(testbed);
    },
  },

  "dns/primary-name-vanishes": {
    addressing: "names",
    run: async (scene) => {
      const { testbed, primary, standby } = scene;
      testbed.dnsRecords.delete(primary.address);
      await primary.powerOff();
      await scene.verifyFault("the name does not resolve", async () => !await canResolve(standby, primary.address));
      await scene.expectNewPrimary();
      testbed.publishAddress(primary.address, testbed.network.hostOf(primary.id));
      await primary.powerOn();
    },
  },

  "dns/slow-dns-lookups": {
    addressing: "names",
    run: async (scene) => {
      const { testbed, primary, standby } = scene;
      for (const host of testbed.nodes) {
        await host.sh(`
          ip route add ${UNRESPONSIVE_SERVER} dev eth0
          ip neigh add ${UNRESPONSIVE_SERVER} lladdr ${UNUSED_MAC} dev eth0
          printf 'nameserver %s\\n' ${UNRESPONSIVE_SERVER} ${GATEWAY} >/etc/resolv.conf`);
      }
      const lookUp = `getent ahosts ${primary.address} >/dev/null; echo $SECONDS`;
      await scene.verifyFault("a lookup takes 5 s", async () => Number(await standby.sh(lookUp)) >= 5);
      await primary.kill();
      await scene.expectNewPrimary();
      await primary.powerOn();
    },
  },

  "dns/hostname-resolves-to-loopback": {
    addressing: "names",
    run: async (scene) => {
      const { testbed, standby } = scene;
      await standby.sh("systemctl stop pgraft");
      await standby.kill();
      await standby.boot();
      await standby.sh(`echo '127.0.1.1 ${standby.address} ${standby.name}' >>/etc/hosts`);
      await scene.verifyFault(
        "the host resolves its name to a loopback address",
        async () => (await standby.sh(`getent ahosts ${standby.address}`)).startsWith("127.0.1.1"),
      );
      await standby.sh("systemctl start pgraft");
      await waitFor("PostgreSQL starts", () => standby.sql("select 1"));
      await testbed.untilHealthy();
      assertEquals((await switchOver(testbed, standby)).name, standby.name);
      await scene.expectLogins(testbed.nodes);
    },
  },
};
