"""The middleware's logic, which responds as gates do, and the parts of its adapters for each framework.

An adapter turns its framework's request into a `Request`, runs the steps of a `Limiter` or a `KeyHandler`, and sends the `Reply`
that it gets.
"""
