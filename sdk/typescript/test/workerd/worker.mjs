// The Worker of workerd.test.ts. All its requests share one client.
import process from "node:process";
import { RateQueue } from "ratequeue";

const rq = new RateQueue();
rq.install({ [process.env.PROVIDER_URL]: "{model}" }, { provider: "openai" });

const ACTIONS = {
  acquire({ resource, workMs = 30, abortMs, used, ...options }) {
    return rq.acquire(
      resource,
      { ...options, signal: abortMs && AbortSignal.timeout(abortMs) },
      async (lease) => {
        await scheduler.wait(workMs);
        lease.check();
        if (used) lease.report(used);
        return new Response(lease.degraded ? "degraded" : lease.fast ? "fast" : "committed");
      },
    );
  },

  async chat({ isIgnored, ...fields }) {
    const body = JSON.stringify({ messages: [{ role: "user", content: "Hi" }], max_tokens: 2000, ...fields });
    const response = await fetch(`${process.env.PROVIDER_URL}/v1/chat/completions`, { method: "POST", body });
    return isIgnored ? new Response("ignored") : response;
  },
};

export default {
  async fetch(request) {
    const action = ACTIONS[new URL(request.url).pathname.slice(1)];
    return action(await request.json()).catch((error) => new Response(error.name));
  },
};
