import { every, invariant, present, systemClock } from "../../base/mod.ts";
import {
  findSystemProgram,
  hasPrivateNetwork,
  HOST_OFFSET,
  openDeviceFile,
  runSystemProgram,
  STAND_PORTS,
  StandRefusal,
} from "./system.ts";

/** The network device whose packets are held back. */
const DELAY_DEVICE = "delay";
const TICK_MS = 4;
/** More packets are dropped, as by a full router. */
const MAX_HELD_PACKETS = 20_000;
const MAX_PACKET_BYTES = 2048;
const O_RDWR_NONBLOCK = 0o4002;
const TUNSETIFF = 0x400454can;
const IFF_TUN_NO_PI = 0x1001;
const IFREQ = { bytes: 40, flagsAt: 16 };
/** Where an IPv4 header has the last byte of each address. */
const LAST_BYTE = { source: 15, destination: 19 };

/** One direction between two nodes. Clients are not affected by it. */
export interface StandLink {
  readonly from: number;
  readonly to: number;
  isCut: boolean;
  /** Whether `from` can't reach the port of PostgreSQL on `to`. */
  isPortBlocked: boolean;
  lossPercent: number;
  delayMs: number;
}

/** A namespace for each node, on a bridge in this process's namespace. */
export interface StandNetwork extends AsyncDisposable {
  readonly links: readonly Readonly<StandLink>[];
  hostOf(id: number): string;
  /** The command prefix that runs a program in a node's namespace. */
  enter(id: number): string[];
  /** Changes the matching links. All cuts take effect at the same moment. */
  change(
    matches: (from: number, to: number) => boolean,
    change: Partial<Omit<StandLink, "from" | "to">>,
  ): Promise<void>;
  /** Counts the packets that each link has dropped, in the order of `links`. */
  dropped(): Promise<number[]>;
}

interface NetworkState extends Pick<StandNetwork, "hostOf" | "enter"> {
  readonly links: readonly StandLink[];
  readonly bridge: string;
  delayLine: Disposable | null;
}

/** Runs commands of `ip`. */
async function ip(
  prefix: readonly string[],
  ...commands: string[]
): Promise<void> {
  for (const command of commands) {
    const [program, ...args] = [
      ...prefix,
      findSystemProgram("ip") ?? "ip",
      ...command.split(" "),
    ];
    await runSystemProgram(program ?? "", ...args);
  }
}

/** Starts a process that keeps a namespace alive until its input closes, which also a killed stand causes. */
async function holdNamespace(stack: AsyncDisposableStack): Promise<number> {
  const child = new Deno.Command("unshare", {
    args: ["--net", "sh", "-c", "echo; exec cat"],
    stdin: "piped",
    stdout: "piped",
    detached: true,
  }).spawn();
  stack.defer(async () => {
    await child.stdin.close();
    await child.status;
  });
  for await (const _ of child.stdout) break;
  return child.pid;
}

function counterOf({ from, to }: StandLink): string {
  return `from${from}to${to}`;
}

async function writeRules({ links, hostOf }: NetworkState): Promise<void> {
  const rules = links.filter((link) => link.isCut || link.lossPercent > 0).map((
    link,
  ) =>
    `add rule bridge stand links ip saddr ${hostOf(link.from)} ip daddr ${
      hostOf(link.to)
    } ` +
    `${
      link.isCut ? "" : `numgen random mod 100 < ${link.lossPercent}`
    } counter name ${counterOf(link)} drop`
  );
  const blocks = links.filter((link) => link.isPortBlocked).flatMap((link) => {
    const [client, server] = [hostOf(link.from), hostOf(link.to)];
    return [
      `ip saddr ${client} ip daddr ${server} tcp dport`,
      `ip saddr ${server} ip daddr ${client} tcp sport`,
    ].map((match) =>
      `add rule bridge stand links ${match} ${STAND_PORTS.postgres} counter name ${
        counterOf(link)
      } drop`
    );
  });
  await runSystemProgram(
    "nft",
    [
      "add table bridge stand",
      "add chain bridge stand links { type filter hook prerouting priority 0; }",
      ...links.map((link) => `add counter bridge stand ${counterOf(link)}`),
      "flush chain bridge stand links",
      ...rules,
      ...blocks,
    ].join("; "),
  );
}

async function countDropped(links: readonly StandLink[]): Promise<number[]> {
  const text = await runSystemProgram("nft", "list counters");
  return links.map((link) =>
    Number(
      new RegExp(`${counterOf(link)} \\{\\s+packets (\\d+)`).exec(text)?.[1],
    )
  );
}

/** A delayed link is routed through the bridge's own address, and from there through the delay line. */
async function setDelay(
  state: NetworkState,
  link: StandLink,
  delayMs: number,
): Promise<void> {
  const { links, enter, hostOf, bridge } = state;
  if (delayMs > 0 && state.delayLine === null) {
    state.delayLine = startDelayLine((source, destination) =>
      links.find(({ from, to }) =>
        from === source - HOST_OFFSET && to === destination - HOST_OFFSET
      )?.delayMs ?? 0
    );
    const settings = {
      "ip_forward": 1,
      "conf/all/rp_filter": 0,
      "conf/hub/rp_filter": 0,
      [`conf/${DELAY_DEVICE}/rp_filter`]: 0,
    };
    for (const [name, value] of Object.entries(settings)) {
      await Deno.writeTextFile(`/proc/sys/net/ipv4/${name}`, String(value));
    }
    await ip(
      [],
      `link set dev ${DELAY_DEVICE} up`,
      `route add default dev ${DELAY_DEVICE} table 7`,
      "rule add iif hub table 7",
    );
  }
  if ((delayMs > 0) !== (link.delayMs > 0)) {
    await ip(
      enter(link.from),
      `route ${delayMs > 0 ? "add" : "del"} ${hostOf(link.to)} via ${bridge}`,
    );
  }
  link.delayMs = delayMs;
  if (state.delayLine === null || links.some((one) => one.delayMs > 0)) return;
  state.delayLine[Symbol.dispose]();
  state.delayLine = null;
  await ip([], "rule del iif hub table 7");
}

/**
 * Creates the network.
 *
 * @param ids The nodes.
 * @param prefix The first three bytes of all addresses.
 */
export async function startStandNetwork(
  ids: readonly number[],
  prefix: string,
): Promise<StandNetwork> {
  invariant(hasPrivateNetwork(), "the stand has its own network namespace");
  await using stack = new AsyncDisposableStack();
  const holders = new Map<number, number>();
  const state: NetworkState = {
    links: ids.flatMap((from) =>
      ids.filter((to) => to !== from).map((to) => ({
        from,
        to,
        isCut: false,
        isPortBlocked: false,
        lossPercent: 0,
        delayMs: 0,
      }))
    ),
    hostOf: (id) => `${prefix}.${id + HOST_OFFSET}`,
    enter: (
      id,
    ) => [
      "nsenter",
      `--net=/proc/${present(holders.get(id), "the node")}/ns/net`,
    ],
    bridge: `${prefix}.1`,
    delayLine: null,
  };
  const { links, hostOf, enter } = state;
  stack.defer(() => state.delayLine?.[Symbol.dispose]());
  await ip(
    [],
    "link set lo up",
    "link add hub type bridge",
    `addr add ${state.bridge}/24 dev hub`,
    "link set hub up",
  );
  for (const id of ids) {
    holders.set(id, await holdNamespace(stack));
    await ip(
      [],
      `link add port${id} type veth peer name eth0 netns ${holders.get(id)}`,
      `link set port${id} master hub up`,
    );
    await ip(
      enter(id),
      "link set lo up",
      `addr add ${hostOf(id)}/24 dev eth0`,
      "link set eth0 up",
    );
  }
  await writeRules(state);
  const ending = stack.move();
  return {
    links,
    hostOf,
    enter,
    async change(matches, { delayMs, ...rest }): Promise<void> {
      for (const link of links.filter(({ from, to }) => matches(from, to))) {
        if (delayMs !== undefined) await setDelay(state, link, delayMs);
        Object.assign(link, rest);
      }
      await writeRules(state);
    },
    dropped: () => countDropped(links),
    [Symbol.asyncDispose]: () => ending.disposeAsync(),
  };
}

/**
 * Creates a TUN device that returns each packet to the kernel after a delay. Many kernels lack netem.
 *
 * @param delayMsOf The delay between two hosts, given the last bytes of their addresses.
 */
function startDelayLine(
  delayMsOf: (source: number, destination: number) => number,
): Disposable {
  using stack = new DisposableStack();
  const device = stack.use(openDeviceFile("/dev/net/tun", O_RDWR_NONBLOCK));
  const request = new Uint8Array(IFREQ.bytes);
  request.set(new TextEncoder().encode(DELAY_DEVICE));
  new DataView(request.buffer).setUint16(IFREQ.flagsAt, IFF_TUN_NO_PI, true);
  if (device.ioctl(TUNSETIFF, request) < 0) {
    throw new StandRefusal(
      "A delay needs a TUN device, which this kernel refuses",
    );
  }
  const clock = systemClock();
  const buffer = new Uint8Array(MAX_PACKET_BYTES);
  let held: {
    readonly dueMs: number;
    readonly packet: Uint8Array<ArrayBuffer>;
  }[] = [];
  const timer = every(clock, TICK_MS, () => {
    const nowMs = clock.nowMs();
    for (
      let size;
      held.length < MAX_HELD_PACKETS && (size = device.read(buffer)) > 0;
    ) {
      const delayMs = delayMsOf(
        buffer[LAST_BYTE.source] ?? 0,
        buffer[LAST_BYTE.destination] ?? 0,
      );
      held.push({ dueMs: nowMs + delayMs, packet: buffer.slice(0, size) });
    }
    for (const { dueMs, packet } of held) {
      if (dueMs <= nowMs) device.write(packet);
    }
    held = held.filter(({ dueMs }) => dueMs > nowMs);
  });
  stack.defer(timer.cancel);
  return stack.move();
}
