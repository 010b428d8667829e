import { every, invariant, present, systemClock } from "../../base/mod.ts";
import { compact } from "../../cli/framework/text.ts";
import { BRIDGE_DEVICE, NetworkNamespace } from "../kits/base/network.ts";
import { hasPrivateNetwork, HOST_OFFSET, openDeviceFile, STAND_PORTS, StandRefusal } from "./system.ts";

/** The network device whose packets are held back. */
const DELAY_DEVICE = "delay";
const TICK_MS = 1;
/** Packets beyond this are dropped, as by a congested router. */
const MAX_HELD_PACKETS = 20_000;
/** Jumbo frames, because the delay line pays for each packet, and a rewind may have to pass it. */
const MAX_PACKET_BYTES = 9000;
const O_RDWR_NONBLOCK = 0o4002;
const TUNSETIFF = 0x400454can;
const IFF_TUN_NO_PI = 0x1001;
const IFREQ = { bytes: 40, flagsAt: 16 };
/** The offsets of the last byte of each address in an IPv4 header. */
const LAST_BYTE = { source: 15, destination: 19 };

/** One direction between two nodes. Clients are not affected by it. */
interface StandLink {
  readonly from: number;
  readonly to: number;
  isCut: boolean;
  /** Whether `from` can't reach the port of PostgreSQL on `to`. */
  isPortBlocked: boolean;
  lossPercent: number;
  delayMs: number;
}

/** Chooses links. */
export type LinkFilter = (from: number, to: number) => boolean;

/** A link without faults. */
export const WHOLE_LINK = { isCut: false, isPortBlocked: false, lossPercent: 0, delayMs: 0 };

function counterOf({ from, to }: StandLink): string {
  return `from${from}to${to}`;
}

/** A namespace for each node, on a bridge in this process's namespace. */
export class StandNetwork implements AsyncDisposable {
  readonly links: readonly StandLink[];
  readonly #prefix: string;
  readonly #ids: readonly number[];
  readonly #hub = NetworkNamespace.current();
  readonly #namespaces = new Map<number, NetworkNamespace>();
  readonly #stack = new AsyncDisposableStack();
  #delayLine: Disposable | null = null;

  /** @param prefix The first three bytes of all addresses. */
  constructor(ids: readonly number[], prefix: string) {
    this.#ids = ids;
    this.#prefix = prefix;
    this.links = ids.flatMap((from) => ids.filter((to) => to !== from).map((to) => ({ from, to, ...WHOLE_LINK })));
  }

  async start(): Promise<void> {
    invariant(hasPrivateNetwork(), "the stand has its own network namespace");
    await this.#hub.createBridge(`${this.#prefix}.1`);
    for (const id of this.#ids) {
      const namespace = await NetworkNamespace.create(this.#stack);
      this.#namespaces.set(id, namespace);
      await this.#hub.attach(namespace, this.hostOf(id), MAX_PACKET_BYTES);
    }
    await this.#writeRules();
  }

  hostOf(id: number): string {
    return `${this.#prefix}.${id + HOST_OFFSET}`;
  }

  /** The command prefix that runs a program in a node's namespace. */
  enter(id: number): string[] {
    return [...this.#namespaceOf(id).enter];
  }

  #namespaceOf(id: number): NetworkNamespace {
    return present(this.#namespaces.get(id), "the node");
  }

  link(from: number, to: number): StandLink | undefined {
    return this.links.find((one) => one.from === from && one.to === to);
  }

  /** Changes the matching links. All cuts take effect at the same moment. */
  async change(matches: LinkFilter, { delayMs, ...rest }: Partial<typeof WHOLE_LINK>): Promise<void> {
    for (const link of this.links.filter(({ from, to }) => matches(from, to))) {
      if (delayMs !== undefined) await this.#setDelay(link, delayMs);
      Object.assign(link, rest);
    }
    await this.#writeRules();
  }

  /** Counts the packets that each link has dropped, in the order of `links`. */
  async dropped(): Promise<number[]> {
    const text = await this.#hub.nft("list counters");
    return this.links.map((link) => Number(new RegExp(`${counterOf(link)} \\{\\s+packets (\\d+)`).exec(text)?.[1]));
  }

  async #writeRules(): Promise<void> {
    const rules = this.links.flatMap((link) => {
      const [from, to] = [this.hostOf(link.from), this.hostOf(link.to)];
      const forth = `ip saddr ${from} ip daddr ${to}`;
      return compact([
        link.isCut && forth,
        link.lossPercent > 0 && `${forth} numgen random mod 100 < ${link.lossPercent}`,
        link.isPortBlocked && `${forth} tcp dport ${STAND_PORTS.postgres}`,
        link.isPortBlocked && `ip saddr ${to} ip daddr ${from} tcp sport ${STAND_PORTS.postgres}`,
      ]).map((match) => `add rule bridge stand links ${match} counter name ${counterOf(link)} drop`);
    });
    await this.#hub.nft(
      "add table bridge stand",
      "add chain bridge stand links { type filter hook prerouting priority 0; }",
      ...this.links.map((link) => `add counter bridge stand ${counterOf(link)}`),
      "flush chain bridge stand links",
      ...rules,
    );
  }

  /** A delayed link is routed through the bridge's own address, and from there through the delay line. */
  async #setDelay(link: StandLink, delayMs: number): Promise<void> {
    if (delayMs > 0 && !this.#delayLine) {
      this.#delayLine = startDelayLine((source, destination) =>
        this.link(source - HOST_OFFSET, destination - HOST_OFFSET)?.delayMs ?? 0
      );
      await Deno.writeTextFile("/proc/sys/net/ipv4/ip_forward", "1");
      for (const device of ["all", BRIDGE_DEVICE, DELAY_DEVICE]) {
        await Deno.writeTextFile(`/proc/sys/net/ipv4/conf/${device}/rp_filter`, "0");
      }
      await this.#hub.ip(
        `link set dev ${DELAY_DEVICE} mtu ${MAX_PACKET_BYTES} txqueuelen ${MAX_HELD_PACKETS} up`,
        `route add default dev ${DELAY_DEVICE} table 7`,
        `rule add iif ${BRIDGE_DEVICE} table 7`,
      );
    }
    if ((delayMs > 0) !== (link.delayMs > 0)) {
      await this.#namespaceOf(link.from).ip(
        `route ${delayMs > 0 ? "add" : "del"} ${this.hostOf(link.to)} via ${this.#prefix}.1`,
      );
    }
    link.delayMs = delayMs;
    if (!this.#delayLine || this.links.some((one) => one.delayMs > 0)) return;
    this.#delayLine[Symbol.dispose]();
    this.#delayLine = null;
    await this.#hub.ip(`rule del iif ${BRIDGE_DEVICE} table 7`);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#stack.disposeAsync();
    this.#delayLine?.[Symbol.dispose]();
  }
}

/**
 * Creates a TUN device that returns each packet to the kernel after a delay. Many kernels lack netem.
 *
 * @param delayMsOf The delay between two hosts, given the last bytes of their addresses.
 */
function startDelayLine(delayMsOf: (source: number, destination: number) => number): Disposable {
  using stack = new DisposableStack();
  const device = stack.use(openDeviceFile("/dev/net/tun", O_RDWR_NONBLOCK));
  const request = new Uint8Array(IFREQ.bytes);
  request.set(new TextEncoder().encode(DELAY_DEVICE));
  new DataView(request.buffer).setUint16(IFREQ.flagsAt, IFF_TUN_NO_PI, true);
  if (device.ioctl(TUNSETIFF, request) < 0) {
    throw new StandRefusal("A delay needs a TUN device, which this kernel refuses");
  }
  const clock = systemClock();
  const buffer = new Uint8Array(MAX_PACKET_BYTES);
  let held: { readonly dueMs: number; readonly packet: Uint8Array<ArrayBuffer> }[] = [];
  const timer = every(clock, TICK_MS, () => {
    const nowMs = clock.nowMs();
    for (let size; held.length < MAX_HELD_PACKETS && (size = device.read(buffer)) > 0;) {
      const delayMs = delayMsOf(buffer[LAST_BYTE.source] ?? 0, buffer[LAST_BYTE.destination] ?? 0);
      // The packet has waited for this tick already.
      held.push({ dueMs: nowMs + delayMs - TICK_MS, packet: buffer.slice(0, size) });
    }
    for (const { dueMs, packet } of held) {
      if (dueMs <= nowMs) device.write(packet);
    }
    held = held.filter(({ dueMs }) => dueMs > nowMs);
  });
  stack.defer(timer.cancel);
  return stack.move();
}
