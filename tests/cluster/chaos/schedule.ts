import { present, type Random, randomBelow, seededRandom } from "../../../base/mod.ts";

/** One or two faults, as lines of a stand script. */
export interface ChaosRound {
  readonly kind: string;
  readonly lines: readonly string[];
}

export interface ChaosScheduleOptions {
  readonly seed: number;
  /** How many have data. */
  readonly nodes: number;
  readonly layout?: "zones" | "sites" | undefined;
  /** Another version's program, to which nodes change and back; null for none. */
  readonly otherProgram: string | null;
}

interface Dice extends ChaosScheduleOptions {
  /** A word that names one node. */
  readonly node: string;
  pick<T>(...choices: readonly T[]): T;
}

type Fault = (dice: Dice) => string[];

const TWO_FAULTS_SHARE = 0.25;
const LAYOUT_FAULTS_SHARE = 0.7;
/** About half of the faults outlast the default `failover_timeout`. */
const LASTING_MS = { min: 500, max: 20_000 };

/** Faults that destroy a copy or a vote. With a second fault they may leave no majority, so they come alone. */
const ALONE: Readonly<Record<string, Fault>> = {
  "data lost": ({ node }) => [`wipe postgres ${node}`],
  "machine replaced": ({ node }) => [`wipe ${node}`],
  "member removed": () => ["ctl node remove @standby1 --yes", "wipe standby1"],
  "WAL damaged": ({ node }) => [`damage ${node}`],
  "old snapshot": ({ nodes, pick }) => {
    // Roles change on the way, so the node is named by its number.
    const id = pick(...Array.from({ length: nodes }, (_, at) => at + 1));
    return [
      `snapshot ${id}`,
      "heal",
      "expect healthy",
      ...pick([], [`ctl switchover ${id} --yes -t 30`, "expect healthy"]),
      "wait 3s",
      `rollback ${id}`,
    ];
  },
};

const FLAP: Fault = ({ node, pick }) =>
  [1, 2, 3].flatMap(
    () => [`brainsplit ${node}`, `wait ${pick(200, 700, 1300)}ms`, "flush", `wait ${pick(100, 500, 1000)}ms`],
  );

const FAULTS: Readonly<Record<string, Fault>> = {
  "node killed": ({ node }) => [`kill ${node}`],
  "process killed": ({ node, pick }) => [`kill ${pick("agent", "postgres", "checkpointer")} ${node}`],
  "node stopped": ({ node }) => [`stop ${node}`],
  "node frozen": ({ node }) => [`freeze ${node}`],
  "process frozen": ({ node, pick }) => [`freeze ${pick("agent", "postgres", "checkpointer")} ${node}`],
  "power lost": ({ node }) => [`poweroff ${node}`],
  "all restarted": ({ pick }) => [`${pick("kill", "poweroff", "stop")} all`],
  "node cut off": ({ node }) => [`brainsplit ${node}`],
  // It lasts longer than the cluster's timeouts.
  "port blocked": ({ node }) => [`block ${node}`, "wait 13s"],
  "split in two": ({ pick }) => [`brainsplit ${pick("primary,standby1", "standby1,standby2")}`],
  "one link cut": ({ pick }) => [`disconnect ${pick("primary", "standby2")} standby1 both`],
  "one-way cut": (
    { node, pick },
  ) => [pick(`disconnect ${node} others`, "disconnect standbys primary", "disconnect standby1 primary")],
  "flapping": FLAP,
  "delay": ({ node, pick }) => [`slow ${pick(20, 100, 250)} ${node}`],
  "loss": ({ node, pick }) => [`loss ${pick(5, 15, 30)} ${node}`],
  "disk full": ({ node }) => [`disk full ${node}`],
  "disk slow": ({ node }) => [`disk slow ${node}`],
  "disk hangs": ({ node }) => [`disk hang ${node}`],
  "disk fails": ({ node }) => [`disk fail ${node}`],
  "clock jumps": ({ node, pick }) => [`clock ${pick("+", "-")}${pick(5, 3600)} ${node}`],
  "starved": ({ pick }) => ["starve 12", ...pick([], ["ctl switchover --yes"])],
  "switchover": () => ["ctl switchover --yes -t 10"],
  "leader changed": () => ["ctl raft transfer"],
  "setting changed": (
    { pick },
  ) => [`ctl config set ${pick("work_mem=8MB", "work_mem=16MB", "max_connections=90", "max_connections=110")}`],
  "restart or clone": ({ node, pick }) => [`ctl ${pick(`restart @${node}`, "node reinit @standby1")} --yes -t 10`],
};

const LINK_FAULTS: Readonly<Record<string, Fault>> = {
  "link cut": ({ pick }) => [`disconnect ${pick("near far both", "near far", "far near")}`],
  "link flaps": (dice) => FLAP({ ...dice, node: dice.pick("near", "far") }),
};

const LOSE_PLACE: Fault = ({ pick }) => [`${pick("brainsplit", "poweroff", "freeze")} ${pick("near", "far")}`];

const LAYOUT_FAULTS: Readonly<Record<"zones" | "sites", Readonly<Record<string, Fault>>>> = {
  zones: { ...LINK_FAULTS, "zone lost": LOSE_PLACE },
  sites: {
    ...LINK_FAULTS,
    "site lost": LOSE_PLACE,
    "site switch": () => ["ctl switchover --site @far --yes -t 30"],
    "site switch broken": ({ pick }) => [
      "ctl switchover --site @far --yes -t 1",
      `wait ${pick(0, 300, 700, 1200, 2000)}ms`,
      pick("brainsplit far", "slow 250 far", "kill leader", "kill far1", "poweroff near", "poweroff far"),
    ],
  },
};

/** ctl stops watching, so that the job meets the next fault. */
const BACK_UP: Fault = ({ pick }) => [`ctl backup ${pick("create", "create --full", "verify")} -t 2`];

const CHANGE_VERSION: Fault = (
  { node, pick, otherProgram },
) => [`program ${pick("own", otherProgram)} ${node}`, `kill agent ${node}`, `start ${node}`];

function drawRound(random: Random, options: ChaosScheduleOptions): ChaosRound {
  const pick = <T>(...choices: readonly T[]): T => choices[randomBelow(random, choices.length)] as T;
  const isDouble = random.next() < TWO_FAULTS_SHARE;
  const faults = Object.entries({
    ...FAULTS,
    ...!isDouble && ALONE,
    // The other version may know no backups.
    ...options.otherProgram === null ? { "backup or restore": BACK_UP } : { "version changed": CHANGE_VERSION },
  });
  const drawn = Array.from(
    { length: isDouble ? 2 : 1 },
    () =>
      pick(
        ...options.layout && random.next() < LAYOUT_FAULTS_SHARE
          ? Object.entries(LAYOUT_FAULTS[options.layout])
          : faults,
      ),
  );
  const lines = drawn.flatMap(([, fault]) => {
    const node = pick("primary", "primary", "leader", `standby${1 + randomBelow(random, options.nodes - 1)}`);
    return [
      ...fault({ ...options, node, pick }),
      `wait ${LASTING_MS.min + randomBelow(random, LASTING_MS.max - LASTING_MS.min)}ms`,
    ];
  });
  return {
    kind: isDouble ? "two at a time" : present(drawn[0], "a fault")[0],
    lines: [...lines, "heal", "expect healthy"],
  };
}

/** Draws rounds without end. They depend on the options alone, not on what the cluster does. */
export function* chaosSchedule(options: ChaosScheduleOptions): Generator<ChaosRound> {
  const random = seededRandom(options.seed);
  for (;;) yield drawRound(random, options);
}
