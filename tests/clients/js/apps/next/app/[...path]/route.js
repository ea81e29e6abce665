import { guarded, payment } from "../../../handler.mjs";
import { stall } from "../../../shop.mjs";

export const GET = guarded((request) => new Response(new URL(request.url).pathname === "/stall" ? stall() : null));
export const POST = guarded(payment);
