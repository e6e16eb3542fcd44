"""A Socket.IO server, and clients for it.

serve                       the app; it also has /whoami, and a plain WebSocket at /ws
websocket URL HOST CA_FILE  prints what the app saw of a WebSocket
connects URL                prints how many of 10 clients with long polling get an answer
upgrade URL COMMAND...      keeps clients talking while the command replaces all instances
"""

import asyncio
import itertools
import os
import ssl
import subprocess
import sys
import threading
import time

import socketio


def serve():
    from aiohttp import web

    def seen(request):
        names = ["X-Forwarded-Proto", "X-Forwarded-For", "X-Forwarded-User"]
        return " ".join(request.headers.get(name, "-") for name in names)

    async def whoami(request):
        return web.Response(text=seen(request))

    async def websocket(request):
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        async for message in socket:
            await socket.send_str(f"{message.data} {seen(request)}")
        return socket

    async def main():
        # A poll ends with a ping at the latest, and an instance that leaves waits for that.
        app, server = web.Application(), socketio.AsyncServer(ping_interval=2)
        server.attach(app)
        server.on("who", lambda _: f"{os.environ.get('VERSION')}:{os.environ['PORT0']}")
        app.add_routes([web.get("/whoami", whoami), web.get("/ws", websocket)])
        runner = web.AppRunner(app)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", int(os.environ["PORT0"])).start()
        # Tasks outlive their agent, so this one ends with the directory of the test.
        sandbox = os.getcwd()
        while os.path.isdir(sandbox):
            await asyncio.sleep(0.5)
        os._exit(0)

    asyncio.run(main())


def websocket(url, host, ca_file):
    import aiohttp

    async def main():
        context = ssl.create_default_context(cafile=ca_file)
        options = {"headers": {"Host": host}, "server_hostname": host.split(":")[0], "ssl": context}
        async with aiohttp.ClientSession() as session, session.ws_connect(url, **options) as socket:
            await socket.send_str("echo")
            print(await socket.receive_str())

    asyncio.run(main())


def connected(url, **options):
    import requests

    session = requests.Session()
    session.trust_env, session.headers["Host"] = False, "chat.test"
    client = socketio.Client(http_session=session, **options)
    client.connect(url, transports=["polling"], wait_timeout=3)
    return client


def connects(url):
    answered = []

    def talk():
        try:
            client = connected(url, reconnection=False)
            answered.append({client.call("who", timeout=3) for _ in range(5)})
        except (socketio.exceptions.SocketIOError, OSError):
            pass

    threads = [threading.Thread(target=talk, daemon=True) for _ in range(10)]
    [thread.start() for thread in threads]
    [thread.join() for thread in threads]
    print(f"{len(answered)} of 10 clients got 5 answers, from {len(set().union(*answered))} instances", flush=True)
    os._exit(0)


def upgrade(url, *command):
    is_done, answers = threading.Event(), [[] for _ in range(6)]

    def talk(seen):
        client = connected(url, reconnection_delay=0.2, reconnection_delay_max=0.5, randomization_factor=0.1)
        while not is_done.wait(0.1):
            try:
                seen.append(client.call("who", timeout=3))
            except socketio.exceptions.SocketIOError:
                pass

    def wait_until(what, condition):
        deadline = time.monotonic() + 60
        while not all(map(condition, answers)):
            assert time.monotonic() < deadline, f"{what}: {[seen[-3:] for seen in answers]}"
            time.sleep(0.1)

    for seen in answers:
        threading.Thread(target=talk, args=[seen], daemon=True).start()
    wait_until("answers of version 1", lambda seen: len(seen) >= 10)
    assert all(len(set(seen)) == 1 for seen in answers), answers
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    wait_until("answers of version 2", lambda seen: [it[0] for it in seen[-10:]] == ["2"] * 10)
    is_done.set()
    moves = [sum(a != b for a, b in itertools.pairwise(seen)) for seen in answers]
    # One that is sent to the other old instance moves again.
    assert all(1 <= count <= 2 for count in moves), moves
    print(f"{len(answers)} clients got {sum(map(len, answers))} answers, and ended on version 2 after {moves} moves", flush=True)
    os._exit(0)


globals()[sys.argv[1]](*sys.argv[2:])
