<?php
// Symfony's Request, on which Laravel's is built too.
require 'Symfony/Component/HttpFoundation/autoload.php';

use Symfony\Component\HttpFoundation\Request;

Request::enableHttpMethodParameterOverride();
$request = Request::createFromGlobals();
if (str_contains($request->headers->get('content-type', ''), '/json')) {
    $request->request->replace((array) json_decode($request->getContent(), true));
}
[$first, $id] = explode('/', trim(rawurldecode($request->getPathInfo()), '/'), 2) + [1 => null];
$name = match ($request->getMethod() . " $first" . ($id === null ? '' : '/')) {
    'POST login' => 'login',
    'POST search' => 'search',
    'POST payments' => 'pay',
    'POST items/' => 'create',
    'DELETE items/' => 'destroy',
    default => exit(http_response_code(404)),
};
$users = (array) ($id ?? ($request->request->all() + $request->query->all())['email'] ?? '');
file_put_contents(getenv('LOG'), "$name " . trim(end($users)) . "\n", FILE_APPEND);
