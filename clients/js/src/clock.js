// The clock and the timers of runtimes without node:timers. package.json chooses between this file and clock-node.js.

export const { clearInterval, clearTimeout, performance, setInterval, setTimeout } = globalThis;
