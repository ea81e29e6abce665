// The build fails if the client uses anything of Node.js in the edge runtime.

import { Onceward } from "onceward-client";
import { rateLimit } from "onceward-client/fetch";

export const runtime = "edge";
export const GET = rateLimit(new Onceward(process.env.ONCEWARD_NODES.split(" ")), "2/hour", { key: () => "edge" })(() => new Response());
