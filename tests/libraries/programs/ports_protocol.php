<?php
// What the PHP programs of test_ports.py share: its variables, its requests and its replies.

ini_set('display_errors', 'stderr');

const SCRIPT = "return redis.call('GET', KEYS[1]) + redis.call('GET', KEYS[2])";
define('MODE', getenv('MODE'));
define('ADDRESSES', explode(',', getenv('ADDRESSES')));
define('DATABASE', (int) getenv('DATABASE'));
define('MASTER_NAME', getenv('MASTER_NAME'));
define('NAME', getenv('CLIENT'));
// Two keys of one slot, and keys of many slots.
const FIRST = '{' . NAME . '}:first', SECOND = '{' . NAME . '}:second';
define('SPREAD_KEYS', array_map(fn ($number) => NAME . ":$number", range(0, 19)));

interface Program
{
    public function usual(): void;

    /** DBSIZE, and the number of keys that SCAN returns. */
    public function count(): array;

    public function push(string $key, string $value): void;

    public function publish(string $text): void;

    /** Subscribe, and pass each message on until the connection is lost. */
    public function listen(callable $receive): void;
}

function expect(string $what, $found, $expected): void
{
    if ($found !== $expected) {
        throw new Exception("$what gives " . json_encode($found) . ' instead of ' . json_encode($expected));
    }
}

/** A subscriber blocks, so it gets its own process. Returns a stream with a line for each message. */
function start_subscriber(string $class)
{
    [$reading, $writing] = stream_socket_pair(STREAM_PF_UNIX, STREAM_SOCK_STREAM, 0);
    $parent = getmypid();
    if (pcntl_fork() === 0) {
        fclose(STDOUT);
        for (; posix_getppid() === $parent; usleep(100_000)) {
            try {
                (new $class())->listen(fn ($message) => fwrite($writing, "$message\n"));
            } catch (Exception) {
                // Neither library subscribes again by itself.
            }
        }
        exit;
    }
    stream_set_timeout($reading, 2);
    return $reading;
}

function answer(Program $program, $messages, string $request, string ...$words): string
{
    if ($request === 'count') {
        return implode(' ', $program->count());
    }
    if ($request === 'echo') {
        $program->publish($words[0]);
        while (($line = fgets($messages)) !== "$words[0]\n") {
            $line or throw new Exception('no message');
        }
    } else {
        $program->$request(...$words);
    }
    return 'ok';
}

function serve(string $class): void
{
    $messages = start_subscriber($class);
    $program = new $class();
    echo "ready\n";
    while ($line = fgets(STDIN)) {
        try {
            echo answer($program, $messages, ...explode(' ', trim($line))), "\n";
        } catch (Exception $error) {
            echo 'failed: ', strtr($error->getMessage(), "\n", ' '), "\n";
        }
    }
}
