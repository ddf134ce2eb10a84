// A flowactor worker in TypeScript. See docs/guides/other_languages.md for how to run it, and
// docs/reference/worker_protocol.md for the messages. Replace `steps` with your own.
import { hostname } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { decode, encode } from "cborg";
import WebSocket from "ws";

interface Attempt {
  key: string; // the idempotency key, which is the same for all attempts of a step
  number: number; // counts from 1
  context: Record<string, string>;
  signal: AbortSignal; // aborted when the attempt is cancelled, or its node is lost
  heartbeat(details?: unknown): void;
  send(stream: string, value: unknown): void;
}

class NonRetryableError extends Error {}

const steps: Record<string, (attempt: Attempt, ...args: any[]) => Promise<unknown>> = {
  async count_words(attempt, text: string, pause: number) {
    const words = text.split(/\s+/).filter(Boolean);
    if (words.length === 0) throw new NonRetryableError("the text is empty");
    for (const [index, word] of words.entries()) {
      attempt.send("words", word);
      attempt.heartbeat(index);
      await sleep(pause * 1000, undefined, { signal: attempt.signal });
    }
    return { words: words.length, longest: words.reduce((a, b) => (b.length > a.length ? b : a)) };
  },
};

const LABEL = "typescript";
const SLOTS = 4;
const LEASE_MS = 10_000;
const DRAIN_MS = 10_000;

// -- the protocol ---------------------------------------------------------------------------------

const [HELLO, HELLO_REPLY] = [300, 301];
const [JOIN, TAKE, REPORT, ENDED, BEAT, RAISED] = [1280, 1281, 1282, 1283, 1285, 1287];
const [OFFER, BEGIN, NOTHING, STOP, NODES] = [1300, 1301, 1302, 1303, 1304];

const seeds = (process.env.FLOWACTOR_CONNECT ?? "127.0.0.1:7400").split(",");
const token = process.env.FLOWACTOR_TOKEN;
const links = new Map<number, Link>(); // by the id of the node
const dialing = new Set<string>();
let known = new Map<string, number>(); // the addresses that the nodes have named, with their ids
let offers: { link: Link; number: number; slots: number }[] = []; // from all nodes, oldest first
let free = SLOTS;
let isDraining = false;

/** Give back slots, and take the oldest offers that fit. */
function release(slots: number): void {
  free += slots;
  while (!isDraining && offers.length > 0 && offers[0].slots <= free) {
    const offer = offers.shift()!;
    free -= offer.slots;
    offer.link.taken.set(offer.number, offer.slots);
    offer.link.send(TAKE, offer.number);
  }
}

/** The connection to one node, after the hello. */
class Link {
  taken = new Map<number, number>(); // the reserved slots of each offer
  running = new Map<number, AbortController>();
  confirmedAt = performance.now(); // when the last answered beat was sent
  timer = setInterval(() => this.beat(), 1000);

  constructor(readonly socket: WebSocket) {
    const offered = Object.keys(steps).map((name) => [LABEL, name]);
    this.send(JOIN, `${hostname()}-${process.pid}`, offered, SLOTS, LEASE_MS, "json");
    this.beat();
  }

  send(...message: unknown[]): void {
    this.socket.send(encode([message]));
  }

  /** The node repeats the beat's count in its answer, so the time of sending makes a good count. */
  beat(): void {
    if (performance.now() - this.confirmedAt > LEASE_MS) this.socket.terminate();
    else this.send(BEAT, Math.floor(performance.now()), [], isDraining);
  }

  receive([tag, number, ...fields]: any[]): void {
    if (tag === OFFER) {
      offers.push({ link: this, number, slots: fields[0] });
      release(0);
    } else if (tag === NOTHING) {
      this.forget(number);
    } else if (tag === BEGIN) {
      void this.run(number, fields);
    } else if (tag === STOP) {
      this.running.get(number)?.abort();
    } else if (tag === NODES) {
      this.confirmedAt = number;
      known = new Map(fields[0].map(([id, address]: [number, string]) => [address, id]));
      for (const address of known.keys()) void keepConnected(address);
    }
  }

  /** Drop an offer, and free its slots except for `kept`. */
  forget(number: number, kept = 0): void {
    offers = offers.filter((offer) => offer.link !== this || offer.number !== number);
    const reserved = this.taken.get(number) ?? 0;
    this.taken.delete(number);
    release(reserved - kept);
  }

  async run(number: number, fields: any[]): Promise<void> {
    const [, step, args, key, attemptNumber, slots] = fields;
    const controller = new AbortController();
    const json = (value: unknown) => JSON.stringify(value ?? null);
    const attempt: Attempt = {
      key,
      number: attemptNumber,
      context: Object.fromEntries(fields[13]),
      signal: controller.signal,
      heartbeat: (value) => this.send(REPORT, number, true, value === undefined ? null : json(value)),
      send: (stream, value) => this.send(REPORT, number, false, null, [[stream, json(value)]]),
    };
    this.running.set(number, controller);
    this.forget(number, slots);
    try {
      this.send(ENDED, number, json(await steps[step](attempt, ...JSON.parse(args))));
    } catch (thrown) {
      const error = thrown instanceof Error ? thrown : new Error(String(thrown));
      const mayRetry = !(error instanceof NonRetryableError);
      if (controller.signal.aborted) console.log(`${step} was cancelled`);
      else this.send(ENDED, number, [RAISED, error.constructor.name, error.message, mayRetry]);
    } finally {
      this.running.delete(number);
      release(slots);
    }
  }

  close(): void {
    clearInterval(this.timer);
    offers = offers.filter((offer) => offer.link !== this);
    for (const number of [...this.taken.keys()]) this.forget(number);
    for (const controller of this.running.values()) controller.abort();
    release(0);
  }
}

/** Serve one connection. Resolves with the node's id, if it was learned, when it has closed. */
function connect(address: string): Promise<number> {
  const socket = new WebSocket(`ws://${address}/flowactor`, { perMessageDeflate: false });
  const helloTimer = setTimeout(() => socket.terminate(), 5000);
  const facts = `;level=6;worker=1${token ? `;token=${token}` : ""}`;
  let node = 0;
  let link: Link | undefined;
  socket.on("open", () => socket.send(encode([HELLO, 1, "", 0, "client", "", facts])));
  socket.on("error", (error) => console.error(`${address}: ${error.message}`));
  socket.on("message", (data: Buffer) => {
    const frame = decode(data);
    if (link) {
      for (const message of frame) link.receive(message);
    } else if (frame[0] === HELLO) {
      node = frame[3];
      socket.send(encode([HELLO_REPLY]));
    } else if (frame[1] || links.has(node)) {
      if (frame[1]) console.error(`${address} refuses this worker: ${frame[1]}`);
      socket.close();
    } else {
      clearTimeout(helloTimer);
      links.set(node, (link = new Link(socket)));
      console.log(`connected to node ${node}`);
    }
  });
  return new Promise((resolve) => {
    socket.on("close", (_code, reason) => {
      clearTimeout(helloTimer);
      if (link) console.error(`lost node ${node} ${reason}`);
      if (link && links.delete(node)) link.close();
      resolve(node);
    });
  });
}

async function keepConnected(address: string): Promise<void> {
  if (dialing.has(address)) return;
  dialing.add(address);
  for (let node = 0; seeds.includes(address) || known.has(address); await sleep(1000)) {
    if (!links.has(known.get(address) ?? node)) node = await connect(address);
  }
  dialing.delete(address);
}

process.once("SIGTERM", async () => {
  isDraining = true;
  for (const link of links.values()) link.beat();
  for (const end = Date.now() + DRAIN_MS; free < SLOTS && Date.now() < end; ) await sleep(50);
  for (const { socket } of links.values()) socket.close(); // after the last result
  for (const end = Date.now() + 1000; links.size > 0 && Date.now() < end; ) await sleep(10);
  process.exit(0);
});
for (const address of seeds) void keepConnected(address);
