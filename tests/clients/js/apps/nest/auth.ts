import { type CanActivate, type ExecutionContext, Injectable, UnauthorizedException } from "@nestjs/common";

@Injectable()
export class AuthGuard implements CanActivate {
  canActivate(context: ExecutionContext) {
    const request = context.switchToHttp().getRequest();
    if (!request.get("x-user")) throw new UnauthorizedException();
    request.user = { id: request.get("x-user") };
    return true;
  }
}
